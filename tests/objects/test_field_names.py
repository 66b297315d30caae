"""Names of fields that are not ASCII."""

import subprocess
import sys

import pytest

# The fault needs names that nothing has encoded yet, and so a process of its own.
PROGRAM = """
import attrs, dataclasses, msgspec
from raft.objects import Replicated, query
from raft.objects.frozen.calls import result_decoder
from raft.objects.frozen.plan import plan_of

@{decorator}
class Fee:
    gebühr: int = 0

@attrs.define
class Bank(Replicated):
    @query
    def fee(self) -> Fee:
        return Fee(2)

plain = msgspec.json.decode(b'{{"geb\\\\u00fchr": 2}}')
print(result_decoder(Fee, plan_of(Bank).operations["fee"].result)(plain).gebühr)
"""


@pytest.mark.parametrize("decorator", ["attrs.frozen", "dataclasses.dataclass"])
def test_such_a_field_of_a_result_does_not_fall_back_to_its_default(decorator):
    program = PROGRAM.format(decorator=decorator).encode()
    done = subprocess.run([sys.executable, "-"], input=program, capture_output=True, timeout=60)
    assert done.stdout.split() == [b"2"], done
