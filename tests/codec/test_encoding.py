"""Encoding stops at the limit of an answer, and a lack of memory does not end the process."""

import subprocess
import sys

import msgspec
import pytest
from zope.interface import implementer

from raft.codec import ANY_SIZE, Codec, encoding
from raft.errors import CommandError, CommandFailed
from raft.interfaces import IStateMachine
from raft.node.requests import answers
from raft.objects import Durable, command, query
from raft.testing import InProcessCluster
from raft.transport.boxes import answer_box
from raft.transport.client.boxes import ANSWER_BYTES

LIMIT_BYTES = 100_000
WITHOUT_MEMORY = """
import resource
from raft.codec import encoding
from raft.codec import PLAIN
from raft.machines import slices
from raft.objects.durable.values import pack
from raft.objects.earlier.values import encode_as_given, encode_sorted
from raft.replica import chain

def snapshot(value):
    return list(slices.packed([value]))

pages = int(open("/proc/self/statm").read().split()[5])
resource.setrlimit(resource.RLIMIT_DATA, (pages * resource.getpagesize() + (20 << 20), -1))
for encode in (
    *(pack, chain.encode, PLAIN.encode_result, PLAIN.encode_canonical, snapshot),
    *(encode_as_given, encode_sorted, encoding.encode_json, encoding.encode_answer),
):
    try:
        encode(["x" * 100_000] * 1000)
    except MemoryError:
        print("refused")
"""


class Texts(Durable):
    @query
    def texts(self, count: int) -> list[str]:
        return ["x" * 1000] * count

    @command
    def written(self, count: int) -> list[str]:
        return self.texts(count)


@implementer(IStateMachine)
class PlainTexts:
    def apply(self, command, context):
        return self.query(command)

    def query(self, query):
        return ["x" * 1000] * query[1]["count"]

    def snapshot(self):
        return []

    def restore(self, chunks):
        pass


@pytest.mark.parametrize("size", [0, 2045, 2046, 20_000, 1_100_000])
def test_a_value_is_returned_if_and_only_if_it_fits(size):
    into, value = msgspec.msgpack.Encoder().encode_into, bytes(size)
    content = msgspec.msgpack.encode(value)
    assert encoding.encode_msgpack(value) == content
    assert encoding.encode_within(into, value, len(content)) == content
    if len(content) > encoding.FIRST_BUFFER_BYTES:
        assert encoding.encode_within(into, value, len(content) - 1) is None


def test_a_large_value_is_begun_only_twice_in_vain():
    sizes = []

    def encode_into(value, buffer):
        sizes.append(len(buffer))
        encoding.encode_msgpack_into(value, buffer)

    value = [bytes(1000)] * 5000
    assert encoding.encode_answer(value, encode_into) == msgspec.msgpack.encode(value)
    assert sizes == [2 << 10, 64 << 10, encoding.LARGEST_ANSWER_BYTES]


def test_an_answer_needs_no_memory_for_the_whole_limit(monkeypatch):
    def reserved(size):
        if size > 1 << 20:
            raise MemoryError
        return bytearray(size)

    monkeypatch.setattr(encoding, "_reserved", reserved)
    assert encoding.encode_answer(bytes(300_000)) == msgspec.msgpack.encode(bytes(300_000))
    with pytest.raises(MemoryError):
        encoding.encode_answer(bytes(2 << 20))


@pytest.mark.parametrize("count", [10, 1000, 100_000])
@pytest.mark.parametrize("is_limited", [True, False])
def test_a_generator_in_a_command_or_an_answer_arrives_whole(count, is_limited):
    def value():
        return [iter(range(5)), {"rows": (iter([at, at]) for at in range(count))}, iter("ab")]

    codec = Codec(encode_hook=list)
    expected = msgspec.msgpack.encode(value(), enc_hook=list)
    assert codec.encode(value()) == expected
    with encoding.limiting_answers(is_limited):
        assert encoding.encode_answer(value(), codec._encode_into) == expected


@pytest.mark.parametrize(
    "wrap",
    [
        lambda it: it,
        memoryview,
        lambda it: msgspec.msgpack.Ext(1, it),
        lambda it: ("range", it),
        lambda it: {"range": it},
    ],
    ids=["itself", "view", "extension", "tuple", "dict"],
)
def test_a_hook_may_reuse_its_buffer(wrap):
    buffer = bytearray()

    def hook(each):
        buffer[:] = b"%d" % each.stop
        return wrap(buffer)

    content = Codec(encode_hook=hook).encode([*map(range, range(2000))])
    assert content == msgspec.msgpack.encode([wrap(b"%d" % at) for at in range(2000)])


def test_a_hook_does_not_lift_the_limit_of_an_answer(monkeypatch):
    monkeypatch.setattr(encoding, "LARGEST_ANSWER_BYTES", LIMIT_BYTES)
    with pytest.raises(encoding.AnswerTooLarge):
        encoding.encode_answer(iter([bytes(LIMIT_BYTES)]), Codec(encode_hook=list)._encode_into)


@pytest.mark.parametrize("size", [5000, 1_000_000])
def test_a_large_value_needs_no_ctypes(size, monkeypatch):
    monkeypatch.setitem(sys.modules, "ctypes", None)
    monkeypatch.setattr(encoding, "_bytearray_function", encoding._bytearray_function.__wrapped__)
    value, sizes = {"text": "x" * size}, []

    def encode_into(value, buffer):
        sizes.append(len(buffer))
        encoding.encode_msgpack_into(value, buffer)

    assert ANY_SIZE.encode(value) == msgspec.msgpack.encode(value)
    assert encoding.encode_answer(value, encode_into) == msgspec.msgpack.encode(value)
    assert max(sizes) < 8 * size


def test_a_result_that_cannot_be_copied_into_its_response_fails_alone():
    class Uncopyable(bytes):
        def __radd__(self, _):
            raise MemoryError

    large, small = ("", Uncopyable(100_000)), ("", b"\1")
    for unfit, expected in (answers.TOO_LARGE, answers.NO_MEMORY), (answers.DROPPED,) * 2:
        assert answers.pack_outcome(large, unfit) == answers.pack_outcome(expected)
        packed = answers.pack_outcomes([large, small], unfit)
        assert packed == answers.pack_outcomes([expected, small])


def test_the_box_of_a_large_response_is_no_copy():
    results = bytes(200_000)
    views = [it for it in answer_box(b"1", results) if type(it) is memoryview]
    assert sum(len(it) for it in views if it.obj is results) == len(results)


def test_the_largest_answer_leaves_space_in_its_box():
    assert answers.LARGEST_BYTES == ANSWER_BYTES - (1 << 20)


@pytest.mark.parametrize("machine", [Texts, PlainTexts])
def test_only_the_answers_to_clients_are_limited(machine, monkeypatch):
    monkeypatch.setattr(encoding, "LARGEST_ANSWER_BYTES", LIMIT_BYTES)
    with InProcessCluster(machine, nodes=1) as cluster:
        client, node = cluster.client(), cluster.nodes["n1"]
        assert len(cluster.run(client.read(["texts", {"count": 99}]))) == 99
        assert len(cluster.run(node.read(["texts", {"count": 100}]))) == 100
        with pytest.raises(CommandError, match=r"too-large: .* 100000 bytes; ask for less"):
            cluster.run(client.read(["texts", {"count": 100}]))
        assert len(cluster.run(client.write(["written", {"count": 100}]))) == 100


def test_the_check_of_an_answer_stops_at_the_limit_too(monkeypatch):
    class Unfit(Durable):
        @query
        def texts(self) -> list[str]:
            # An encoder that reached the last one would refuse it.
            return ["x" * LIMIT_BYTES, "\ud800"]

    monkeypatch.setattr(encoding, "LARGEST_ANSWER_BYTES", LIMIT_BYTES)
    with InProcessCluster(Unfit, nodes=1) as cluster, pytest.raises(CommandError, match="too-l"):
        cluster.run(cluster.client().read(["texts", {}]))


@pytest.mark.parametrize("machine", [Texts, PlainTexts])
def test_a_query_fails_alone_if_its_answer_does_not_fit_into_memory(machine, monkeypatch):
    def fail(*_):
        raise MemoryError

    with InProcessCluster(machine, nodes=1) as cluster:
        client = cluster.client()
        monkeypatch.setattr(encoding, "_encode_large", fail)
        with pytest.raises(CommandFailed, match="MemoryError"):
            cluster.run(client.read(["texts", {"count": 10}]))
        monkeypatch.undo()
        assert len(cluster.run(client.read(["texts", {"count": 1}]))) == 1


@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc and RLIMIT_DATA")
def test_the_encoders_of_application_data_survive_a_failed_allocation():
    ran = subprocess.run(
        [sys.executable, "-c", WITHOUT_MEMORY], capture_output=True, text=True, check=False
    )
    assert (ran.returncode, ran.stdout) == (0, "refused\n" * 9), ran.stderr


def test_the_answer_of_a_durable_class_is_encoded_once(monkeypatch):
    with InProcessCluster(Texts, nodes=1) as cluster:
        monkeypatch.setattr("raft.replica.outcomes.encode_answer", None)
        assert cluster.run(cluster.client().read(["texts", {"count": 1}])) == ["x" * 1000]
