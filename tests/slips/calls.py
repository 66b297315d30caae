"""A correct call of each public name, from which `test_arguments.py` derives the slips.

Each line is an expression. Its keyword arguments are replaced, one at a time, by the values of
their kind in `SLIPS`. `run` waits for a Deferred or a coroutine, and reads an iterator.
"""

from datetime import UTC, datetime, timedelta
from pathlib import Path

DATE = datetime(2030, 1, 1, tzinfo=UTC)

SLIPS = {
    "seconds": [timedelta(seconds=5), DATE, "5"],
    "number": ["2"],
    "text": [["a", "b"], Path("a"), 7],
    "list": ["ab"],
    "object": ["node.toml", Path("node.toml"), 10],
}

KINDS = {
    "seconds": """timeout timeout_seconds connect_timeout_seconds lease_seconds stop_seconds seconds
        patience_seconds max_age delay ttl every margin""",
    "number": """min_index index expected_index size parties limit after attempts amount nodes
        steps concurrency version processes limit_bytes rate priority""",
    "text": "name key prefix id server target consistency cron zone queue cluster_id old peer",
    "list": "commands members conditions then otherwise operation first_members sessions",
    "object": """client codec tls lease session settings machine child coordination member new via
        applied reset observer work machine_factory condition credentials""",
}
KIND_OF = {name: kind for kind, names in KINDS.items() for name in names.split()}

RIGHT = {
    *("advance(", "advance_async(", "command(every", "co.lease(seconds", ".acquire(timeout"),
    *(".put(1", "item().", "co.set(", "co.schedule("),
}
"""These calls take a `timedelta` too."""

CLIENT = """
client.write(SET, timeout=5)
client.write_indexed(SET, timeout=5)
client.write_many(commands=[SET], timeout=5)
client.read(GET, timeout=5, consistency="bounded", min_index=1, max_age=5)
client.read_indexed(GET, timeout=5, consistency="bounded", min_index=1, max_age=5)
client.wait(GET, timeout=5, min_index=1)
client.leader(timeout=5)
client.status(server=ID, timeout=5)
client.leader_status(timeout=5)
client.get_entry(index=1, timeout=5)
client.take_snapshot(server=ID, timeout=5)
client.transfer_leadership(target=ID, timeout=5)
client.set_configuration(members=members(), timeout=5, replace=True)
client.promote(id=ID, timeout=5)
client.backup(FILE, timeout=5)
client.finalize_upgrade(timeout=5)
client.open_session(timeout=5)
client.close()
"""
CLIENT_REFUSES = """
client.add(member=NEW, timeout=1)
client.add_learner(member=NEW, timeout=1)
client.replace(old=ID, new=NEW, timeout=1)
client.remove(id=ID, timeout=5)
client.skip(index=1, timeout=5)
client.restore(FILE, timeout=5)
"""
"""Calls that the cluster of one node refuses, even without a slip."""

COORDINATION = """
co.lease(seconds=5).open()
held().lease.when_uncertain(margin=60)
co.lock(name="l", lease=co.lease()).acquire(timeout=5)
co.lock(name="l").try_acquire()
co.read_lock(name="l", lease=co.lease()).acquire()
co.write_lock(name="l", lease=co.lease()).acquire()
co.semaphore(name="l", size=2, lease=co.lease()).acquire()
co.barrier(name="l", parties=1, lease=co.lease()).acquire()
co.election(name="e", lease=co.lease()).lead(1).acquire()
co.election(name="e").leader()
co.queue(name="q", item_type=int).put(1, delay=0, attempts=2)
run(co.queue("q").put(1)), run(co.queue("q", lease=co.lease()).get(seconds=5, timeout=5))
co.queue("q").counts()
co.queue("q").failed(limit=5, after=0)
item().back(delay=5)
item().extend(seconds=5)
co.counter(key="c").add(amount=1)
co.get(key="k")
co.set(key="k", value=1, ttl=5)
co.set("k", 1, lease=co.lease())
co.delete(key="k")
co.scan(prefix="k", limit=5)
co.commit(conditions=[], then=[SET], otherwise=[SET])
run(co.set("k", 1)), first(co.watch(key="k", after=0))
co.schedule(name="t", at=DATE, every=5, operation=SET)
co.schedule("t", cron="0 0 * * *", zone="UTC", operation=SET)
co.unschedule(name="t")
"""

NODE = """
node.write(SET, timeout=5)
node.write_once(SET, timeout=5)
node.write_many(commands=[SET], timeout=5)
node.write_indexed(SET, timeout=5)
node.read(GET, timeout=5, consistency="bounded", min_index=1, max_age=5)
node.read_indexed(GET, timeout=5, consistency="bounded", min_index=1, max_age=5)
node.wait(GET, timeout=5, min_index=1)
node.open_session(timeout=5)
node.keep_sessions(sessions=[], timeout=5)
node.close_sessions(sessions=[], timeout=5)
node.set_configuration(members=members(), timeout=5, replace=True)
node.promote(id=ID, timeout=5)
node.when_leader(timeout=5)
node.transfer_leadership(target=ID, timeout=5)
node.backup(FILE, timeout=5)
node.finalize_upgrade(timeout=5)
node.get_entry(index=1)
node.entry(index=1)
node.observe(observer=print)
node.observe_commands(applied=print, reset=print)
raft.write(node, SET, timeout=5)
raft.read(node, GET, timeout=5, consistency="bounded", min_index=1, max_age=5)
raft.get_entry(node, index=1)
raft.open_session(node, timeout=5)
raft.keep_sessions(node, sessions=[], timeout=5)
raft.close_sessions(node, sessions=[], timeout=5)
raft.set_configuration(node, members=members(), timeout=5, replace=True)
"""
NODE_REFUSES = """
node.add(member=NEW, timeout=1)
node.add_learner(member=NEW, timeout=1)
node.replace(old=ID, new=NEW, timeout=1)
node.remove(id=ID, timeout=5)
node.skip(index=1, timeout=5)
node.restore(FILE, timeout=5)
raft.leader(name="absent")
raft.status(name="absent")
raft.stop_node(name="absent")
raft.write(peer="absent", command=SET)
"""

CONSTRUCTORS = """
raft.RaftClient(ADDRESS, timeout_seconds=5, connect_timeout_seconds=5, cluster_id="test")
raft.RaftClient(ADDRESS, tls=None, codec=PLAIN, session=None)
cluster.client(limit_bytes=9999).write(SET)
aio.AsyncClient(ADDRESS, timeout_seconds=5, connect_timeout_seconds=5, cluster_id="test")
aio.AsyncClient(ADDRESS, tls=None, codec=PLAIN, session=None)
blocking.BlockingClient(ADDRESS, timeout_seconds=5, connect_timeout_seconds=5, cluster_id="test")
blocking.BlockingClient(ADDRESS, tls=None, codec=PLAIN, session=None)
blocking.BlockingClient(ADDRESS).write_many(commands=[], timeout=5).stop()
cluster.client().twin(timeout_seconds=5)
coordination.Coordination(client=cluster.client(), lease_seconds=5)
aio.AsyncCoordination(client=cluster.async_client(), lease_seconds=5)
blocking.BlockingCoordination(ADDRESS, lease_seconds=5, timeout_seconds=5, tls=None)
coordination.SingletonService(child=Service(), coordination=co, name="s")
coordination.SingletonService(Service(), co, "s", lease_seconds=5, stop_seconds=1)
raft.LeaderService(node, child=Service())
raft.OrderedServices(patience_seconds=5)
raft.RaftService(settings=settings(), machine=KeyValueStore(), codec=None)
raft.RaftService(settings(first_members=(), tls=None, priority=1), KeyValueStore())
raft.RaftService(settings(timeout_seconds=5, cluster_id="c"), KeyValueStore())
raft.make_node(CONFIG, machine=KeyValueStore(), codec=None)
raft.api.use(credentials=None)
Codec(limit_bytes=9999).encode(SET)
type("Remote", (objects.DeferredProxy, Empty), {})(via=cluster.client())
type("Remote", (objects.AsyncProxy, Empty), {})(via=cluster.async_client())
type("Remote", (objects.BlockingProxy, Empty), {})(via=cluster)
worker.Worker(concurrency=2, stop_seconds=5, lease_seconds=5).handler(queue="q")(handle)
working().service(client=cluster.client())
served(objects.command(every=5))
served(objects.command(cron="0 0 * * *", zone="UTC"))
objects.migration(version=2)
"""

TESTING = """
testing.InProcessCluster(machine=KeyValueStore, nodes=1, codec=PLAIN).close()
cluster.coordination(lease_seconds=5)
cluster.blocking_coordination(lease_seconds=5)
cluster.run(work=cluster.client().read(GET), timeout=5)
cluster.until(condition=lambda: True, timeout=5)
cluster.advance(seconds=5)
cluster.advance_async(seconds=5)
cluster.crash(ID), cluster.restart(id=ID)
cluster.deploy(machine=CoordinationMachine)
testing.SimCluster(machine_factory=KeyValueStore, nodes=1, codec=PLAIN).close()
sim().write(SET, timeout=5)
sim().read(GET, timeout=5)
sim().run(seconds=5)
sim().settle(timeout=5)
sim().drop(rate=0.5)
sim().storm(steps=2, commands=lambda _: SET)
testing.check_determinism(KeyValueStore, [SET], codec=PLAIN, processes=0)
"""
