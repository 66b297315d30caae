"""Wrong partners, declarations and control flow: each is right, or an error that names the cause.

A row is an expression, and a pattern for its result, its error or its warning.
"""

import re
import warnings
from contextlib import closing
from datetime import timedelta
from decimal import Decimal
from textwrap import indent

import pytest
from twisted.internet.defer import succeed
from zope.interface import implementer

from raft import objects, testing
from raft.interfaces import IStateMachine
from raft.testing.processes import ProcessCluster
from tests.slips import shop
from tests.slips.scene import Scene

PARTNERS = [
    ("Shop(client)", "takes no arguments"),
    ("ForTwisted(cluster)", "use a BlockingProxy"),
    ("ForTwisted(cluster.async_client())", "use an AsyncProxy"),
    ("ForTwisted(blocking.BlockingClient(ADDRESS))", "use a BlockingProxy"),
    ("raft.RaftService(settings(), ForTwisted(client))", "a proxy is not a state machine"),
    ("ForTwisted(co)", "needs a client or a node, not a Coordination"),
    ("ForAsyncio(blocking.BlockingClient(ADDRESS))", "use a BlockingProxy"),
    ("ForThreads(client)", "does not block"),
    ("ForThreads(cluster.async_client())", "does not block"),
    ("ForThreads(cluster.blocking_coordination())", "needs a client"),
    ("ForThreads(cluster).add(1)", "CommandError"),
    ("ForThreads(shop()).using(holding=co.lock('l'))", "needs the hold of an acquired lock"),
    ("ForThreads(shop()).using(timeout=timedelta(1)).add(1)", "timeout"),
    ("ForThreads(shop()).next_change(after=3)", "after"),
    ("setattr(ForThreads(shop()), 'total', 1)", "cannot store the field"),
    ("coordination.Coordination(cluster.async_client())", "give a RaftClient"),
    ("aio.AsyncCoordination(client)", "give an AsyncClient"),
    ("blocking.BlockingCoordination(blocking.BlockingClient(ADDRESS))", "give the addresses"),
    ("raft.RaftClient(node)", "give the addresses"),
    ("coordination.SingletonService(Service(), client, 's')", "give a Coordination"),
    ("coordination.SingletonService(Service(), aio_co(), 's')", "give a Coordination"),
    ("(store := kv()).set('k', 'blue').addCallback(lambda _: store.get('k'))", "key-value store"),
    ("kv().lock('l').acquire()", 'machine = "coordination"'),
    ("run(aio.AsyncNode(FILE).write(SET))", "async with|not.* (started|running)"),
    ("raft.Credentials(7)", "int"),
    ("raft.NodeCredentials(7, 7, 7)", "int"),
    ("raft.set_configuration(node, [raft.Member(7)])", "id"),
    ("raft.Keyring(['a'])", "key"),
    ("raft.Keyring.from_file(FILE)", "/f"),
    ("raft.Keyring.from_command('false')", "false"),
    ("raft.start_node(KeyValueStore, 'a')", "give NodeSettings"),
    ("raft.test_cluster(KeyValueStore())", "machine"),
    ("raft.config.read_config(FILE)", "/f"),
    ("ProcessCluster(FILE, settings={'election_timout': 1})", "election_timout"),
    ("ProcessCluster(FILE).kill('n9')", "n9"),
    ("ProcessCluster(FILE).resume('n9')", "n9"),
    ("raft.RaftService(raft.NodeSettings('a', 'd', 7001), KeyValueStore())", "endpoint is 7001"),
    ("raft.RaftClient([('127.0.0.1', 1)])", "an address is .*; give a string"),
    ("testing.RaftClusterMixin().raft_cluster", r"call super\(\).setUp"),
    ("objects.Durable(client)", "takes no arguments"),
    ("objects.Table('ab')", "sequence|str|unpack"),
    ("cluster.pause('n9')", "n9"),
    ("cluster.cut_off(['n1'])", "list"),
    ("sim().partition('n1, n2')", "no node 'n1, n2'"),
    ("sim().slow_disk('n9', 1)", "n9"),
    ("sim().snapshot('n9')", "n9"),
    ("sim().switch('2')", "'int' and 'str'"),
    ("sim().storm(steps=20, commands=lambda _: 'set')", "refused every command"),
    ("testing.check_determinism(CoordinationMachine, SET[:2], processes=0)", "refused every"),
]

CONTROL_FLOW = [
    ("co.lock('l').run(generator)", "cannot run a generator"),
    ("run(aio_co().lock('l').run(generator))", "cannot run a generator"),
    ("cluster.blocking_coordination().lock('l').run(generator)", "cannot run a generator"),
    ("cluster.blocking_coordination().lock('l').run(coroutine)", "cannot run a coroutine"),
    ("list(cluster.blocking_coordination().lock('l').run(lambda: (n for n in [1])))", r"^\[1\]$"),
    ("co.lock('l').run(coroutine)", "^1$"),
    ("co.lock('l').acquire(True)", "timeout is True"),
    ("raft.RaftClient('127.0.0.1:1/app')", "a path after the port"),
    ("co.commit([['value', 'k', '>', Decimal(1)]], [])", "such as cents"),
    ("run(aio_co().commit([['value', 'k', '>', Decimal(1)]], []))", "such as cents"),
    (
        "cluster.blocking_coordination().commit([['value', 'k', '<', Decimal(1)]], [])",
        "such as cents",
    ),
    ("co.lock('l').run(1)", "not callable"),
    ("held().lease.guard(coroutine)", "function"),
    ("held().tell(object())", "object"),
    ("co.queue('q').retry('1')", "id|int"),
    ("co.queue('q').drop('1')", "id|int"),
    ("working().drain(client)", "cluster|RaftClient"),
]

UNIQUE = "Index[int, str, Order]('orders', lambda _, row: row.amount, unique=True)"

DECLARATIONS = [
    ("def go(self) -> int: return self.total", "no fields, so read it in a @query"),
    ("def go(self) -> None: self.total = 1", "assign it in a method with @command"),
    ("@query\ndef go(self) -> None: self.total = 1", "only a command can change"),
    ("@command\n@command\ndef go(self) -> int: return self.add(1)", "^1$"),
    ("@query\n@command\ndef go(self) -> int: return self.add(1)", "delete one"),
    ("@command\n@query\ndef go(self) -> None: self.total = 1", "delete one"),
    ("@command\nasync def go(self) -> None: ...", "async"),
    ("@command\ndef go(self) -> None: yield", "or yield"),
    ("@command\n@staticmethod\ndef go() -> None: ...", "go"),
    ("@command\n@classmethod\ndef go(cls) -> None: ...", "classmethod"),
    ("@command(every=5)\n@command(every=9)\ndef go(self) -> None: ...", "schedule"),
    ("@command\ndef go(self) -> None: self.totl = 1", "totl"),
    ("@command\ndef go(self) -> None: self.orders['a'] = 1", "Order"),
    ("@command\ndef go(self) -> None: self.orders.update(['ab'])", "Order"),
    ("@command\ndef go(self) -> None: self.orders.setdefault('a')", "Order|default"),
    ("@command\ndef go(self) -> None: self.orders.pop('a')", "KeyError"),
    ("@command\ndef go(self) -> None: list(self.orders.range(1, 2))", "str"),
    ("@command\ndef go(self) -> None: list(self.orders.starting_with(1))", "str"),
    ("@command\ndef go(self) -> None: list(self.orders.columns(['amount']))", "amount"),
    ("by = Index('orders', len)\n@query\ndef go(self) -> None: self.by.find(1)", "types"),
    ("@command\ndef go(self) -> None: self.start_timer('t', 5, self.add(1))", "command"),
    ("@command\ndef go(self) -> None: self.start_timer('t', '5', self.add, 1)", "'5'|str"),
    ("@command\ndef go(self) -> None: self.cancel_timer(self.add)", "name"),
    ("@command\ndef go(self) -> None: self.enqueue(1, 'q')", "queue|name"),
    ("@command\ndef go(self) -> None: list(self.former('orders'))", "migration"),
    ("@command\ndef go(self) -> None: convert_rows(self.orders, dict)", "migration"),
    ("@command\ndef go(self) -> None: convert_timers(self.add, dict)", "migration"),
    ("@command\ndef go(self) -> None: start_pass('p', 'orders', self.add)", "a table"),
    (f"by = {UNIQUE},", "an index of orders has no name"),
    (UNIQUE, "an index of orders has no name"),
    (f"class Meta:\n    constraints = [{UNIQUE}]", "an index of orders has no name"),
    (f"by = {UNIQUE}\n@query\ndef go(self) -> int: return len(self.by.find(1))", "^0$"),
    ("@(lambda f: lambda self: f(self))\n@command(every=5)\ndef go(self) -> None: ...", "hides"),
    ("@command\n@command(every=5)\ndef go(self) -> int: return 1", "^1$"),
    ("version = 2\n@migration(2)\ndef go(self) -> None: ...", "version"),
]

MACHINES = [
    ("async def apply(self, command, context): ...", "must be synchronous"),
    ("def apply(self, command): ...", "apply"),
    ("def apply(self, command, context): yield 1", "generator"),
    ("def query(self, query): yield 1", "generator"),
    ("def snapshot(self): return ['text']", "snapshot"),
    ("def snapshot(self): return b'bytes'", "snapshot"),
    ("def snapshot(self): return succeed([b'0'])", "has returned Deferred"),
    ("def restore(self, chunks): yield", "unfinished generator"),
]


@implementer(IStateMachine)
class Plain:
    def apply(self, command, context):
        return 0

    def query(self, query):
        return 0

    def snapshot(self):
        return [b"0"]

    def restore(self, chunks):
        list(chunks)


def generator():
    yield


async def coroutine():
    return 1


def outcome(action):
    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always", RuntimeWarning)
        try:
            text = repr(action())
        except Exception as error:
            text = f"{type(error).__name__}: {error}"
    return "\n".join([text, *(str(each.message) for each in warned)])


def subclass(base, body):
    names = (
        vars(objects) | vars(shop) | {"Base": base, "succeed": succeed, "__name__": shop.__name__}
    )
    exec(f"class Slip(Base):\n{indent(body, '    ')}", names)
    return names["Slip"]


@pytest.mark.parametrize(("line", "expected"), PARTNERS + CONTROL_FLOW)
def test_a_wrong_partner_or_call(line, expected, tmp_path_factory):
    with Scene("twisted", tmp_path_factory.mktemp("s")) as scene:

        def serving(machine):
            return scene.enter_context(closing(testing.InProcessCluster(machine, nodes=1)))

        def kv():
            scene.cluster = serving(names["KeyValueStore"])
            return scene.cluster.coordination()

        names = vars(shop) | scene.names()
        names |= {each.__name__: each for each in (generator, coroutine, timedelta, ProcessCluster)}
        names |= {"shop": lambda: serving(shop.Shop), "kv": kv, "Decimal": Decimal}
        names["aio_co"] = lambda: names["aio"].AsyncCoordination(scene.cluster.async_client())
        found = outcome(lambda: scene.run(eval(line, names)))
    assert re.search(expected, found, re.M), found


@pytest.mark.parametrize(("body", "expected"), DECLARATIONS)
def test_a_wrong_declaration(body, expected, logged_errors, caplog):
    def call():
        kind = subclass(shop.Shop, body)
        with closing(testing.InProcessCluster(kind, nodes=1)) as cluster:
            return type("Remote", (objects.BlockingProxy, kind), {})(cluster).go()

    # The cause of an unexpected exception is in the leader's log.
    found = f"{outcome(call)}\n{''.join(str(each.exc_info[1]) for each in caplog.records)}"
    logged_errors.flush()
    assert re.search(expected, found, re.M), found


@pytest.mark.parametrize(("body", "expected"), MACHINES)
def test_a_wrong_method_of_a_state_machine(body, expected):
    def call():
        with closing(testing.SimCluster(subclass(Plain, body))) as cluster:
            cluster.write("command")
            cluster.snapshot("n1"), cluster.crash("n1"), cluster.restart("n1")
            return cluster.read("query")

    assert re.search(expected, found := outcome(call), re.M), found
