"""A node checks its snapshots in the processes of real applications, and harms none of them."""

import json
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from raft.runtime.bare_fork import bare_fork_obstacle
from raft.testing.processes import ProcessCluster

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(sys.platform != "linux", reason="a child is isolated only on Linux"),
]

PROGRAM = """
import asyncio, inspect, json, sys
from urllib.request import ProxyHandler, build_opener
from twisted.internet import task, threads
from zope.interface import implementer
import raft
from raft.aio import AsyncNode
from raft.runtime.own_threads import other_thread

fetch = lambda port: build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{port}/").read()

@implementer(raft.IStateMachine)
class Forgets:
    def __init__(self): self.rows, self.total = [], 0
    def apply(self, command, context):
        self.rows += [[number, "x" * 50] for number in range(command)]
        self.total += command
    def query(self, query): return self.total
    def snapshot(self): return [json.dumps(self.rows).encode()]
    def restore(self, chunks): self.rows = json.loads(b"".join(chunks))

async def use(service, run, request):
    answers = [await request()]
    await run(service.when_leader())
    await run(service.write(20_000))
    await run(service.take_snapshot().addErrback(lambda _: None))
    answers.append(await request())
    status = service.status()
    facts = status["snapshot_doubt"], status["snapshot_unchecked"], answers, bool(other_thread())
    print(json.dumps(facts))

async def in_twisted(reactor):
    service = raft.make_node(sys.argv[1], machine=Forgets())
    service.startService()
    await use(service, lambda call: call, host(reactor))
    await service.stopService()

async def in_asyncio():
    async with AsyncNode(sys.argv[1], Forgets()) as node:
        await use(node.service, node.run, await host())

HOST

asyncio.run(in_asyncio()) if inspect.iscoroutinefunction(host) else task.react(in_twisted)
"""

ALONE = """
def host(reactor):
    return lambda: task.deferLater(reactor, 0, lambda: "ok")
"""

COLLECTOR = """
import http.server, os, threading, time
os.environ["no_proxy"] = "*"
class Collector(http.server.BaseHTTPRequestHandler):
    count, log_message = 0, lambda *_: None
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        Collector.count += 1
        self.send_response(200)
        self.end_headers()
mock = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Collector)
collector = f"127.0.0.1:{mock.server_port}"
threading.Thread(target=mock.serve_forever, daemon=True).start()
def exporting(emit):
    restore = Forgets.restore
    def slowly(self, chunks):
        emit()
        time.sleep(0.3)
        restore(self, chunks)
    Forgets.restore = slowly
    async def request():
        before = Collector.count
        emit()
        while Collector.count == before:
            await threads.deferToThread(time.sleep, 0.02)
        return "ok"
    return request
"""

HOSTS = {
    "an Agent": """
from twisted.web import client, server, static
def host(reactor):
    root = static.Data(b"", "text/plain")
    root.putChild(b"", static.Data(b"ok", "text/plain"))
    port = reactor.listenTCP(0, server.Site(root), interface="127.0.0.1").getHost().port
    async def request():
        # A name is resolved in the reactor's thread pool.
        response = await client.Agent(reactor).request(b"GET", b"http://localhost:%d/" % port)
        return (await client.readBody(response)).decode()
    return request
""",
    "adbapi": """
from twisted.enterprise import adbapi
def host(reactor):
    pool = adbapi.ConnectionPool("sqlite3", "audit.db", check_same_thread=False)
    async def request():
        # In this mode, SQLite maps a file into shared memory.
        await pool.runQuery("PRAGMA journal_mode = WAL")
        await pool.runOperation("CREATE TABLE IF NOT EXISTS audit AS SELECT 1")
        return (await pool.runQuery("PRAGMA integrity_check"))[0][0]
    return request
""",
    "a QueueListener": """
import logging.handlers, queue
def host(reactor):
    records, logger = queue.Queue(), logging.getLogger("shop")
    logger.addHandler(logging.handlers.QueueHandler(records))
    logging.handlers.QueueListener(records, logging.FileHandler("shop.log")).start()
    async def request():
        logger.warning("ok")
        await threads.deferToThread(records.join)
        lines.append("ok")
        with open("shop.log") as file:
            return file.read().split() == lines and "ok"
    lines = []
    return request
""",
    "the server of Prometheus": """
import prometheus_client
def host(reactor):
    prometheus_client.Counter("orders", "Orders").inc()
    port = prometheus_client.start_http_server(0, "127.0.0.1")[0].server_port
    async def request():
        return b"orders_total 1.0" in await threads.deferToThread(fetch, port) and "ok"
    return request
""",
    "opentelemetry": COLLECTOR
    + """
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.metrics import MeterProvider, export as metrics
from opentelemetry.sdk.trace import TracerProvider, export as traces
def host(reactor):
    reader = metrics.PeriodicExportingMetricReader(OTLPMetricExporter(f"http://{collector}/"), 20)
    counter = MeterProvider([reader]).get_meter("shop").create_counter("orders")
    tracing, exporter = TracerProvider(), OTLPSpanExporter(f"http://{collector}/")
    tracing.add_span_processor(traces.BatchSpanProcessor(exporter, schedule_delay_millis=20))
    def emit():
        counter.add(1)
        tracing.get_tracer("shop").start_span("work").end()
    return exporting(emit)
""",
    "sentry_sdk": COLLECTOR
    + """
import sentry_sdk
def host(reactor):
    sentry_sdk.init(f"http://key@{collector}/1", traces_sample_rate=1.0)
    return exporting(lambda: sentry_sdk.capture_message("work"))
""",
    "fastapi": """
import fastapi, socket, uvicorn
async def host():
    app, listener = fastapi.FastAPI(), socket.create_server(("127.0.0.1", 0))
    @app.get("/")
    def plain(): return "ok"
    server = uvicorn.Server(uvicorn.Config(app, log_level="error", lifespan="off"))
    host.task = asyncio.create_task(server.serve([listener]))
    async def request():
        return json.loads(await asyncio.to_thread(fetch, listener.getsockname()[1]))
    return request
""",
}


def facts_of(directory, host, first=""):
    (node,) = ProcessCluster(directory, 1, settings={"request_timeout": 30}).nodes.values()
    words = [sys.executable, "-c", first + PROGRAM.replace("HOST", host), node.config_path]
    ran = subprocess.run(words, cwd=directory, capture_output=True, timeout=90, check=False)
    assert ran.returncode == 0, ran.stderr.decode()
    doubt, *rest = json.loads(ran.stdout)
    return "back self.total" in doubt, *rest


@pytest.mark.parametrize("host", HOSTS)
def test_a_forgotten_attribute_is_found_beside_real_threads(tmp_path, host):
    if lacking := bare_fork_obstacle():
        pytest.skip(f"needs {lacking}")
    if host in ("fastapi", "opentelemetry", "sentry_sdk"):
        pytest.importorskip(host.replace("opentelemetry", "opentelemetry.exporter.otlp"))
    assert facts_of(tmp_path, HOSTS[host]) == (True, "", ["ok", "ok"], True)


def test_it_is_found_under_a_limit_of_the_process(tmp_path):
    limit = "import resource; resource.setrlimit(resource.RLIMIT_DATA, (200 << 20,) * 2)"
    assert facts_of(tmp_path, limit + ALONE) == (True, "", ["ok", "ok"], False)


@pytest.fixture
def cgroup():
    """Give a memory cgroup below that of this process."""
    lines = [each.split(":") for each in Path("/proc/self/cgroup").read_text().splitlines()]
    kind, own = max((kind, path) for _, kind, path in lines if kind in ("", "memory"))
    group = Path("/sys/fs/cgroup", kind, own.lstrip("/"), f"txraft-test-{os.getpid()}")
    try:
        group.mkdir()
        limit = group / ("memory.limit_in_bytes" if kind else "memory.max")
        limit.write_text(str(160 << 20))
    except OSError:
        pytest.skip("needs the right to create a memory cgroup")
    else:
        yield group
    finally:
        with suppress(OSError):
            group.rmdir()


def test_it_is_found_in_a_container_with_less_than_three_times_the_memory(tmp_path, cgroup):
    enter = f"import pathlib; pathlib.Path({str(cgroup)!r}, 'cgroup.procs').write_text('0')\n"
    assert facts_of(tmp_path, ALONE, enter) == (True, "", ["ok", "ok"], False)
