"""Callers go on working when a query becomes a command, or a command becomes a query."""

import asyncio

import pytest

from raft.errors import CommandError, CommandFailed, LeaseLost
from raft.objects import AsyncProxy, BlockingProxy, DeferredProxy
from raft.testing import InProcessCluster
from tests.objects.durable.releases import Release, module_of
from tests.objects.durable.test_other_callers import caller

QUERY = """
@dataclass
class User:
    name: str
    # field
class App(Durable):
    users: Table[int, User]
    by_name = Index[str, int, User]("users", lambda _, it: it.name)
    uses: int = 0
    @command
    def save(self, key: int, user: User) -> None: self.users[key] = user
    @query
    def count(self) -> int: return self.uses
    @query
    def find(self, name: str) -> User | None:
        # use
        return next((it for _, it in self.by_name.find(name)), None)
    def role_of(self, command):
        return {"save": "writer"}.get(command[0], "admin")
"""
COMMAND = QUERY.replace("@query\n    def find", "@command\n    def find").replace(
    "# use", "self.uses += 1"
)


@pytest.mark.slow
def test_each_kind_of_proxy_works_through_a_deploy_and_a_rollback():
    old, new = module_of(QUERY), module_of(COMMAND)
    with InProcessCluster(old.App, nodes=1) as cluster:
        (own := caller(new, cluster)[0]).save(1, new.User("a"))
        calls = []
        for module in old, new:
            later = caller(module, cluster.client(), DeferredProxy)[0]
            awaited = caller(module, cluster, AsyncProxy)[0]
            calls += [
                caller(module, cluster)[0].find,
                lambda name, proxy=later: cluster.run(proxy.find(name)),
                lambda name, proxy=awaited: asyncio.run(proxy.find(name)),
            ]
        for module, count in (old, 0), (new, 12), (old, 12):
            cluster.deploy(module.App)
            assert [each("a").name for each in calls * 2] == ["a"] * 12
            assert own.count() == count


@pytest.mark.slow
def test_the_write_is_applied_once_although_its_leader_fails():
    with InProcessCluster(module_of(COMMAND).App) as cluster:
        proxy, _ = caller(module_of(QUERY), cluster.client(timeout_seconds=30), DeferredProxy)
        calls = [proxy.find("a") for _ in range(3)]
        leader = cluster.nodes[cluster.leader]
        cluster.until(lambda: leader.replica.machine.commands.counts["find"].quick_limit > 0)
        cluster.crash(cluster.leader)
        assert [*map(cluster.run, calls), cluster.run(proxy.count())] == [None, None, None, 3]


@pytest.mark.slow
def test_the_write_takes_no_number_of_a_saved_session_and_finishes_no_job():
    old = module_of(QUERY)
    with InProcessCluster(module_of(COMMAND).App, nodes=1) as cluster:
        saved = cluster.run((client := cluster.client()).open_session())
        cluster.run(caller(old, client, DeferredProxy)[0].find("a"))
        assert client.session == saved
        other = cluster.async_client(session=saved)
        asyncio.run(caller(old, other, AsyncProxy)[0].find("a"))
        assert other.session.next_sequence == saved.next_sequence
        (proxy := caller(old, cluster)[0]).do("self.enqueue('jobs', 1)")
        with cluster.blocking_coordination().queue("jobs").get(timeout=30) as job:
            (finishing := proxy.using(finishing=job)).find("a")
            finishing.save(1, old.User("a"))
        assert proxy.count() == 3


@pytest.mark.slow
def test_a_written_query_keeps_its_order_and_its_conditions():
    new = module_of(COMMAND)
    with InProcessCluster(module_of(QUERY).App, nodes=1) as cluster:
        later, user = caller(new, cluster.client(), DeferredProxy)
        calls = [later.save(1, user("a")), later.find("a"), later.save(1, user("b"))]
        assert [*map(cluster.run, calls)] == [None, user("a"), None]
        (proxy := caller(new, cluster, BlockingProxy)[0]).do("self.enqueue('jobs', 1)")
        with cluster.blocking_coordination().queue("jobs").get(timeout=30) as job:
            (finishing := proxy.using(finishing=job)).find("b")
            with pytest.raises(LeaseLost):
                finishing.find("b")


@pytest.mark.parametrize(("node", "other"), [(QUERY, COMMAND), (COMMAND, QUERY)], ids=["q", "c"])
def test_the_caller_gets_a_field_that_the_nodes_have_deleted(node, other):
    first = Release(other.replace("# field", "fax: str = ''")).do("self.users[1] = User('a', '5')")
    assert caller(first.module, first.then(node))[0].find("a").fax == "5"


@pytest.mark.parametrize(
    "code", ["setattr(self, 'uses', 1)", "self.enqueue('jobs', 1)", "self.context.index"]
)
def test_a_written_query_can_do_no_more_than_a_read_one(code):
    node = Release(QUERY)
    with pytest.raises((CommandError, CommandFailed)):
        node.write(["see", {"code": code}])
    assert node.last_writes == []


@pytest.mark.parametrize("name", ["find", "find:AAAAAAAA"])
def test_an_earlier_proxy_is_told_that_its_query_is_a_command(name):
    text = r"unknown-query: find\(\) is a command in this release, .* deploy this caller"
    with pytest.raises(CommandError, match=text):
        Release(COMMAND).read([name, {"name": "a"}])


def test_only_the_command_needs_the_role_that_the_class_gives():
    roles = [Release(each).machine.role_of(["find", {}]) for each in (QUERY, COMMAND)]
    assert roles == ["writer", "admin"]
