"""The fast path reads a row exactly as the general path does, or leaves it to that."""

import random
from collections import Counter
from itertools import product

import pytest

from raft.objects.durable.values import check, unpack
from raft.objects.durable.values.fast_path import UNFIT, decoder_for
from raft.objects.durable.values.nodes import READING
from tests.objects.durable.programs import Team
from tests.objects.durable.releases import Release, with_keywords
from tests.objects.durable.test_generated_journeys import Version, versions_of
from tests.tiers import ci_and_deep


def compared(node, content):
    """Return the path that has read a row."""
    try:
        fast = decoder_for(node)(content)
    except UNFIT:
        return "general"
    general = node.load(unpack(content), READING)
    # The first shows the classes of all parts, and the second also which fields are set.
    assert repr(fast) == repr(general)
    assert check.encoded(node, fast) == check.encoded(node, general)
    return "fast"


@pytest.mark.slow
@pytest.mark.parametrize("seed", ci_and_deep(range(20), 1))
def test_each_release_reads_the_rows_of_each_other_one_alike(seed):
    rng, counts = random.Random(seed), Counter()
    for _ in range(12):
        writers = versions_of(Team(rng))
        readers = [Version(each.program, writers[-1]) for each in writers]
        for writer, reader, _ in product(writers, readers, range(3)):
            row = writer.made(writer.place.draw(rng))
            (field,) = (it for it in reader.served.fields if it.name == reader.table.name)
            counts[compared(field.node, check.encoded(writer.save.arguments["row"], row))] += 1
    assert counts["fast"] > counts["general"]


def test_lists_enums_and_added_or_deleted_fields_stay_on_the_fast_path():
    source = """
class Size(enum.Enum):
    SMALL = 1

@dataclass
class Line:
    size: Size
    weight: int
    note: str = ""

class App(Durable):
    rows: Table[int, list[Line | None]]
"""
    first = Release(source).do("self.rows[1] = [Line(Size.SMALL, 1), None]")
    usual = first.last_writes[0][2]
    large = first.do("self.rows[2] = [Line(Size.SMALL, 2**53 + 1)]").last_writes[0][2]
    source = source.replace('note: str = ""', "").replace("weight: int", "weight: float")
    last = first.then(source).then(source.replace("float", "float\n    count: int = 3"))
    node = last.machine.served.fields[0].node
    assert (compared(node, usual), compared(node, large)) == ("fast", "general")


def test_a_stored_name_that_msgspec_refuses_is_left_to_the_general_path():
    source = """
from typing import TypedDict
Part = TypedDict("Part", {'size"': int})
class App(Durable):
    rows: Table[int, list[Part]]
"""
    first = Release(source).do("""self.rows[1] = [{'size"': 3}]""")
    source = with_keywords(source.replace('size"', "inches"), renamed={"Part.inches": 'size"'})
    assert first.then(source).see("self.rows[1]") == [{"inches": 3}]
