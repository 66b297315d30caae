"""Lists have all their rows, and watches all their changes."""

import asyncio
from datetime import timedelta
from itertools import count

import pytest
from click import ClickException
from twisted.internet.defer import ensureDeferred, succeed

from raft.aio import AsyncCoordination
from raft.cli import kv_transfer
from raft.coordination import HistoryGone, pages
from raft.coordination.access import typed
from raft.errors import CommandError, LimitReached


def test_a_scan_has_all_keys_or_its_limit(cluster, monkeypatch):
    monkeypatch.setattr(pages, "PAGE_ROWS", 4)
    c, keys = cluster.blocking_coordination(), [f"k/{n:02}" for n in range(12)]
    c.commit([], [["set", key, True] for key in [*keys, "other"]])
    for limit in None, 1, 4, 5, 12, 50_000:
        assert [row[0] for row in c.scan("k/", limit)] == keys[:limit]
    assert [row[0] for row in c.scan("k/", after="k/02")] == keys[3:]
    with pytest.raises(CommandError, match="limit"):
        c.scan("k/", 0)


def test_large_values_end_no_list_early(cluster):
    c = cluster.blocking_coordination()
    queue = c.queue("q")
    for number in range(6):
        c.set(str(number), bytes(250_000))
        queue.put(bytes(250_000), attempts=1)
        queue.get().back()
    assert (len(c.scan()), len(queue.failed()), len(queue.failed(2))) == (6, 6, 2)


def test_a_watch_begins_when_it_is_made(cluster):
    c, other = cluster.blocking_coordination(), cluster.blocking_coordination()
    watch = c.watch("results/")
    other.set("results/1", "first")
    assert next(watch).items == [("results/1", "first")]


def test_no_write_overtakes_the_start_of_a_watch(cluster):
    async def main():
        c = AsyncCoordination(cluster.async_client())
        await c.set("opens the session", 1)
        watch = c.watch("k")
        await c.set("k", 1)
        return await anext(watch)

    assert asyncio.run(main()).items == [("k", 1)]


def test_a_call_waits_only_for_the_watches_before_it(cluster):
    c = cluster.coordination()
    first, written, cancelled = c.watch("k"), c.set("k", value := [1]), c.set("k", 2)
    value.clear()
    cancelled.addErrback(lambda _: None).cancel()
    c.watch("k")
    revision = cluster.run(written)
    assert cluster.run(anext(first)).revision == revision
    assert cluster.run(c.get("k")).value == [1]


def test_a_watch_starts_after_a_key_that_is_older_than_the_history(cluster):
    c = cluster.blocking_coordination()
    cluster.run(cluster.client().write(["limits", {"history": 4}]))
    missed, seen = c.set("k", 0), c.set("k", 1)
    for _ in range(10):
        c.counter("traffic").add()
    with pytest.raises(HistoryGone, match="reload=True"):
        next(c.watch("k", after=missed))
    c.schedule("t", at=cluster.date + timedelta(seconds=5), operation=["set", "k", 2])
    assert next(c.watch("k", after=seen)).items == [("k", 2)]


def scanned_beside(cluster, writes, prefix="k/", after=None, history=1000):
    """Scan twelve keys, and call `writes` after each query. Return the rows, and all moments."""
    c = cluster.blocking_coordination()
    client = cluster.client()
    cluster.run(client.write(["limits", {"history": history}]))
    c.commit([], [["set", f"k/m{n:02}", n] for n in range(12)] + [["set", "k/a", None]])
    moments, steps = [], count()

    def read(*query):
        try:
            return succeed(cluster.run(client.read(list(query))))
        except CommandError as error:
            raise typed(error) from None
        finally:
            moments.append(cluster.run(client.read(["scan", prefix, 1000, after])))
            writes(c, next(steps))

    ended = []
    ensureDeferred(pages.scan_at_one_moment(read, prefix, after)).addBoth(ended.append)
    return ended[0], moments


def move(c, step):
    old, new = ("k/a", "k/z")[:: -1 if step % 2 else 1]
    c.commit([], [["delete", old], ["set", new, None], ["set", f"k/m{step % 12:02}", -step]])


def flood(c, _):
    for number in range(3):
        c.set(f"other/{number}", 0)


@pytest.mark.parametrize(
    ("writes", "options"),
    [
        (move, {}),
        (move, {"prefix": "k"}),
        (move, {"prefix": "k/m", "after": "k/m03"}),
        (move, {"history": 5}),
        (flood, {"history": 2}),
    ],
)
def test_a_scan_of_several_pages_shows_one_moment(cluster, monkeypatch, writes, options):
    monkeypatch.setattr(pages, "PAGE_ROWS", 4)
    rows, moments = scanned_beside(cluster, writes, **options)
    assert rows in moments


def test_a_scan_fails_if_no_moment_can_be_known(cluster, monkeypatch):
    monkeypatch.setattr(pages, "PAGE_ROWS", 4)
    failure, _ = scanned_beside(cluster, lambda *it: (move(*it), flood(*it)), history=2)
    assert failure.check(LimitReached)


def test_the_command_line_exports_one_moment_with_each_ttl(cluster, monkeypatch):
    monkeypatch.setattr(pages, "PAGE_ROWS", 4)
    c, steps = cluster.blocking_coordination(), count()
    c.commit([], [["set", f"k/m{n}", n, {"ttl": 600}] for n in range(10)] + [["set", "k/a", 0]])

    class Client:
        def read(self, query):
            answer = cluster.run(cluster.client().read(query))
            # The key also moves between the last page and the query for its ttl.
            if (step := next(steps)) < 20:
                old, new = ("k/a", "k/z")[:: -1 if step % 2 else 1]
                c.commit([], [["delete", old], ["set", new, 0, {"ttl": 600}]])
            return answer

    rows = [row for page in kv_transfer._pages(Client(), "k/", True) for row in page]
    assert sum(row[0] in ("k/a", "k/z") for row in rows) == 1
    assert len(rows) == 11
    assert all(ttl > 500 for _, _, _, ttl, _ in rows)


def exported_beside(cluster, change, refuses_expiry=False):
    """Return the exported rows and the number of queries, if each query is followed by a change."""
    c, steps = cluster.blocking_coordination(), count()
    c.commit([], [["set", f"{n:02}", n, {"ttl": 600}] for n in range(40)])

    class Client:
        def read(self, query):
            if refuses_expiry and query[0] == "changes" and len(query) > 4:
                raise CommandError("bad-command", "too many words")
            answer = cluster.run(cluster.client().read(query))
            c.commit([], change(next(steps)))
            return answer

    return [row for page in kv_transfer._pages(Client(), "", True) for row in page], next(steps)


def test_an_export_keeps_up_with_short_lived_keys(cluster, monkeypatch):
    def change(step):
        made = [["set", f"{n}/{step}", 0, {"ttl": 600}] for n in range(3)]
        return made + [["delete", f"{n}/{step - 1}"] for n in range(3)]

    monkeypatch.setattr(pages, "PAGE_ROWS", 20)
    rows, query_count = exported_beside(cluster, change)
    assert len(rows) == 40 + 3
    assert all(ttl > 500 for _, _, _, ttl, _ in rows)
    assert query_count < 20


@pytest.mark.parametrize("first", [0, 1])
def test_an_exported_value_has_the_ttl_of_its_own_write(cluster, monkeypatch, first):
    def change(step):
        return [["set", "k", True, {"ttl": 600}] if (step + first) % 2 else ["set", "k", False]]

    monkeypatch.setattr(pages, "PAGE_ROWS", 20)
    _, has_ttl, _, ttl, _ = exported_beside(cluster, change)[0][-1]
    assert has_ttl == (ttl is not None)


def test_an_export_from_an_older_leader_fails_only_if_it_lacks_a_ttl(cluster, monkeypatch):
    monkeypatch.setattr(pages, "PAGE_ROWS", 20)
    rows, _ = exported_beside(cluster, lambda step: [["delete", f"{step:02}"]], True)
    assert rows[-1][:2] == ["39", 39]
    with pytest.raises(ClickException, match="on all nodes"):
        exported_beside(cluster, lambda step: [["set", "k", step]], True)
