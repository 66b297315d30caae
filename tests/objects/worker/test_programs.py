"""`raft worker` in programs that use Django with PostgreSQL, gevent, Sentry or `dictConfig`."""

import json
import os
import re
import shutil
import sqlite3
import subprocess
import sys
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from raft.blocking import BlockingClient
from raft.errors import RaftError
from raft.testing.processes import ProcessCluster
from tests.contract.callers import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

CHECKOUT = Path(os.environ.get("RAFT_CHECKOUT") or Path(__file__).parents[3])
APP = """
import logging, time
from raft.objects import Durable, Table, command, query

class App(Durable):
    rows: Table[int, str]

    @command
    def fill(self) -> None:
        self.rows.update(dict.fromkeys(range(2000), "x" * 1000))
        logging.getLogger("shop").error("full")

    @command
    def add(self, queue: str, values: list[str]) -> None:
        for each in values:
            self.enqueue(queue, each, attempts=1)

    @command
    def divide(self) -> float:
        return 1 / 0

    @command
    def hang(self) -> None:
        time.sleep(600)

    @query
    def stall(self) -> None:
        time.sleep(600)
"""
WORKER = """
import asyncio, os, subprocess, time
from raft.aio import AsyncItem
from raft.blocking import BlockingItem
from raft.coordination import Item
from raft.worker import Worker

worker = Worker(stop_seconds=120)

@worker.handler("thread")
def in_thread(job: BlockingItem[str]):
    work(job.value)
    job.done()

@worker.handler("asyncio")
async def in_asyncio(job: AsyncItem[str]):
    await async_work(job.value)
    await job.done()

@worker.handler("reactor")
def in_reactor(job: Item[str]):
    work(job.value)

async def async_work(value):
    work(value)
"""
ONE_SLOT = WORKER.replace("Worker(", "Worker(concurrency=1, ")
QUEUES = ["asyncio", "reactor", "thread"]
DICT_CONFIG = "import logging.config\nlogging.config.dictConfig({'version': 1})\n"


class Program(ExitStack):
    """A node and a worker."""

    def __init__(self, path):
        super().__init__()
        self.path = path

    def start_worker(self, code, address):
        (self.path / "tasks.py").write_text(code)
        main = [sys.executable, "-c", "from raft.cli.main import main; main()"]
        with (self.path / "output").open("w") as output:
            self.worker = subprocess.Popen(
                [*main, "worker", "tasks:worker", "-e", address],
                cwd=self.path,
                env=os.environ | {"PYTHONUNBUFFERED": ""},
                stdout=output,
                stderr=output,
            )
        self.callback(self.enter_context(self.worker).kill)

    def start(self, code, app=APP, **settings):
        (self.path / "program.py").write_text(app)
        settings["machine_path"] = str(self.path)
        cluster = ProcessCluster(self.path / "nodes", 1, machine="program:App", settings=settings)
        self.callback(cluster.destroy)
        self.start_worker(code, cluster.addresses[0])
        cluster.start_processes()
        self.client = self.enter_context(BlockingClient(cluster.addresses, timeout_seconds=60))

    def add(self, queue, *values):
        self.client.write(["add", {"queue": queue, "values": list(values)}])

    def run(self, queue, *values):
        """Wait for these jobs, and return the number of failed jobs in their queue."""

        def counts():
            return self.client.read(["queue", queue])

        self.add(queue, *values)
        assert until(lambda: not any(map(counts().get, ("ready", "given"))), 60), self.output()
        return counts()["failed"]

    def output(self):
        return (self.path / "output").read_text()

    def expect(self, text):
        assert until(lambda: text in self.output(), 60), self.output()


@pytest.fixture
def program(tmp_path):
    with Program(tmp_path) as made:
        yield made


@pytest.fixture
def postgres():
    """Yield the directory of a server's socket, and a function that restarts the server."""
    programs = os.environ.get("RAFT_POSTGRES") or max(
        (it.parent for it in Path("/usr/lib/postgresql").glob("*/bin/initdb")), default=None
    )
    if not os.environ.get("RAFT_POSTGRES"):
        pytest.importorskip("psycopg")
        pytest.importorskip("django")
        if not programs:
            pytest.skip("PostgreSQL is missing; set RAFT_POSTGRES to the directory of its initdb")
    # PostgreSQL refuses to run as root, and no other user can enter root's `tmp_path`.
    user = "nobody" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory(dir="/tmp") as home:

        def run(name, *words):
            command = [Path(programs, name), "-D", f"{home}/data", *words]
            subprocess.run(command, cwd=home, user=user, check=True, timeout=120)

        if user:
            shutil.chown(home, user)
        run("initdb", "--no-sync", "--no-locale", "-E", "UTF8", "-A", "trust", "-U", "test")
        run("pg_ctl", "start", "-l", "log", "-o", f"-F -h '' -k {home}")
        try:
            yield home, lambda: run("pg_ctl", "restart", "-l", "log")
        finally:
            run("pg_ctl", "stop", "-m", "immediate")


DJANGO = """
import django
from django.conf import settings

database = dict(ENGINE="django.db.backends.postgresql", NAME="postgres", USER="test", HOST=%r)
settings.configure(DATABASES={"default": database | {"CONN_MAX_AGE": %r}})
django.setup()
from django.db import connection, models
from django.db.backends.signals import connection_created
from twisted.internet.threads import deferToThread

class Row(models.Model):
    class Meta:
        app_label = "shop"

with connection.schema_editor() as editor:
    editor.create_model(Row)

def work(value):
    Row.objects.create()

async def async_work(value):
    await Row.objects.acreate()
    await asyncio.to_thread(work, value)

@worker.handler("own loop")
def in_own_loop(job: BlockingItem[str]):
    asyncio.run(Row.objects.acreate())

@worker.handler("deferred")
def in_reactor_pool(job: Item[str]):
    return deferToThread(work, job.value)

connection_created.connect(lambda **_: print("connected"), weak=False)
"""


@pytest.mark.parametrize("max_age", [0, 600])
def test_no_django_job_fails_after_a_restart_of_postgresql(postgres, program, max_age):
    import psycopg

    home, restart = postgres
    queues = "thread", "asyncio", "own loop", "deferred"
    program.start(ONE_SLOT + DJANGO % (home, max_age))
    assert [program.run(it, *["before"] * 20) for it in queues] == [0] * 4
    connects = program.output().count("connected")
    assert connects < 20 if max_age else connects == 100
    restart()
    assert [program.run(it, *["after"] * 20) for it in queues] == [0] * 4
    with psycopg.connect(host=home, user="test", dbname="postgres", autocommit=True) as database:
        assert database.execute("select count(*) from shop_row").fetchone() == (200,)
        clients = "select count(*) from pg_stat_activity where backend_type = 'client backend'"
        assert max_age or until(lambda: database.execute(clients).fetchone() == (1,), 30)


OVERLAPPING = """
import sys
from contextlib import asynccontextmanager
from asgiref.sync import sync_to_async
from django.db import transaction

@sync_to_async
def sql(text):
    with connection.cursor() as cursor:
        cursor.execute(text)
        return cursor.description and cursor.fetchone()[0]

async def hold(name):
    print("holds", name)
    while not os.path.exists(name):
        await asyncio.sleep(0.02)

@asynccontextmanager
async def atomic():
    await sync_to_async((block := transaction.atomic()).__enter__)()
    try:
        yield
    finally:
        await sync_to_async(block.__exit__)(*sys.exc_info())

async def async_work(value):
    if value == "declined":
        async with atomic():
            await Row.objects.acreate()
            await hold(value)
            raise ValueError(value)
    elif value == "count":
        async with atomic():
            count = await sql("select count from counter for update")
            await asyncio.sleep(0.01)
            await sql(f"update counter set count = {count + 1}")
    elif value.startswith("tenant"):
        await sql(f"set search_path = {value}")
        await asyncio.sleep(0.01)
        await sql(f"insert into names values ('{value}'); reset search_path")
    elif value == "hung":
        await asyncio.wait_for(sync_to_async(time.sleep)(600), 0.1)
    elif value == "crowd":
        await sql("select 1")
        await hold(value)
    else:
        await sync_to_async(work)(value)

def work(value):
    if value == "unfinished":
        transaction.atomic().__enter__()
    elif value == "autocommit":
        transaction.set_autocommit(False)
    Row.objects.create()

@worker.handler("long")
async def in_long_job(job: AsyncItem[str]):
    await async_work(job.value)

@worker.handler("long loop")
def in_long_loop(job: BlockingItem[str]):
    asyncio.run(async_work(job.value))
"""


def test_each_django_job_has_its_own_connection(postgres, program):
    import psycopg

    home, _ = postgres
    program.start(WORKER + DJANGO % (home, 600) + OVERLAPPING)
    with psycopg.connect(host=home, user="test", dbname="postgres", autocommit=True) as database:

        def value(query):
            return database.execute(query).fetchone()[0]

        program.add("long", "declined")
        program.add("long loop", "declined")
        assert until(lambda: program.output().count("holds declined") == 2, 60)
        assert program.run("asyncio", *["row"] * 20) == 0
        (program.path / "declined").touch()
        assert (program.run("long"), program.run("long loop")) == (1, 1)
        assert value("select count(*) from shop_row") == 20

        database.execute("create table counter as select 0 as count")
        assert program.run("asyncio", *["count"] * 24) == 0
        assert value("select count from counter") == 24

        tenants = ["tenant_a", "tenant_b"]
        for each in tenants:
            database.execute(f"create schema {each} create table names (name text)")
        assert program.run("asyncio", *tenants * 20) == 0
        for each in tenants:
            assert value(f"select array_agg(name) from {each}.names") == [each] * 20

        assert program.run("long", "hung") == 2
        assert program.run("asyncio", *["row"] * 20) == 0


def test_a_django_job_leaves_no_transaction_to_later_ones(postgres, program):
    import psycopg

    home, _ = postgres
    program.start(ONE_SLOT + DJANGO % (home, 600) + OVERLAPPING)
    for queue in "asyncio", "thread":
        assert program.run(queue, "unfinished", "row", "row", "autocommit", "row", "row") == 0
    assert program.output().count("has ended within a transaction of the database 'default'") == 2
    with psycopg.connect(host=home, user="test", dbname="postgres", autocommit=True) as database:
        assert database.execute("select count(*) from shop_row").fetchone() == (8,)


OWN_POOL = """
from concurrent.futures import ThreadPoolExecutor
from asgiref.sync import sync_to_async

@worker.handler("own pool")
def in_own_pool(job: BlockingItem[str]):
    hang = lambda: asyncio.wait_for(sync_to_async(time.sleep)(600), 0.1)
    with ThreadPoolExecutor(2) as pool:
        pool.submit(asyncio.run, hang() if job.value == "hung" else Row.objects.acreate()).result()
"""


def test_jobs_that_query_from_their_own_threads_outlast_a_dropped_connection(postgres, program):
    home, restart = postgres
    program.start(ONE_SLOT + DJANGO % (home, 600) + OWN_POOL)
    assert program.run("own pool", *"abc") == 0
    restart()
    assert program.run("own pool", *"abc") == 0
    assert program.output().count("connected") == 2
    assert program.run("own pool", "hung") == 1
    program.worker.terminate()
    assert program.worker.wait(60) == 0


GATHERING = """
from asgiref.sync import AsyncToSync, async_to_sync
from django.db import transaction

async def create():
    # Before asgiref 3.8, a task does not inherit this.
    if hasattr(AsyncToSync.executors, "current"):
        del AsyncToSync.executors.current
    await Row.objects.acreate()

async def create_two():
    await asyncio.gather(create(), create())

@transaction.atomic
def work(value):
    async_to_sync(create_two)()
    transaction.set_rollback(value == "declined")

@worker.handler("count")
def count(job: BlockingItem[str]):
    print("rows:", Row.objects.count())
"""


def test_the_tasks_under_async_to_sync_are_within_the_handlers_transaction(postgres, program):
    program.start(ONE_SLOT + DJANGO % (postgres[0], 0) + GATHERING)
    assert program.run("thread", "declined", "accepted", "declined") == 0
    program.run("count", "")
    program.expect("rows: ")
    assert "rows: 2\n" in program.output()


OUTLASTING = """
TASKS, REQUESTS = [], asyncio.Queue()

async def late():
    await asyncio.sleep(0.02)
    await Row.objects.acreate()
    print("stored late")

async def serve():
    while ended := await REQUESTS.get():
        try:
            ended.set_result(await Row.objects.acreate())
        except Exception as error:
            ended.set_exception(error)

async def unfinished(begun):
    async with atomic():
        await Row.objects.acreate()
        begun.set()
        await hold("commit")
        await Row.objects.acreate()
    print("committed")

@worker.handler("outlasting")
async def outlasting(job: AsyncItem[str]):
    if job.value == "late":
        TASKS.append(asyncio.create_task(late()))
    elif job.value == "unfinished":
        TASKS.append(asyncio.create_task(unfinished(begun := asyncio.Event())))
        await begun.wait()
    elif job.value == "serve":
        TASKS.append(asyncio.create_task(serve()))
    else:
        REQUESTS.put_nowait(ended := asyncio.Future())
        await ended
"""


def test_a_task_that_outlasts_its_job_keeps_its_connection_until_it_ends(postgres, program):
    import psycopg

    home, restart = postgres
    program.start(ONE_SLOT + DJANGO % (home, 0) + OVERLAPPING + OUTLASTING)
    assert program.run("outlasting", "unfinished", *["late"] * 8) == 0
    (program.path / "commit").touch()
    program.expect("committed")
    assert until(lambda: program.output().count("stored late") == 8, 60)
    with psycopg.connect(host=home, user="test", dbname="postgres", autocommit=True) as database:
        assert database.execute("select count(*) from shop_row").fetchone() == (10,)
        clients = "select count(*) from pg_stat_activity where backend_type = 'client backend'"
        # The other one is that of the import.
        assert until(lambda: database.execute(clients).fetchone()[0] <= 2, 30)

    assert program.run("outlasting", "serve", "request") == 0
    restart()
    assert program.run("outlasting", "request", "request") == 1


RELEASING = """
from asgiref.sync import sync_to_async
TASKS = []

async def linger(begun):
    await Row.objects.acreate()
    await sync_to_async(django.db.connections.close_all)()
    begun.set()
    await asyncio.sleep(600)

@worker.handler("releasing")
async def releasing(job: AsyncItem[str]):
    TASKS.append(asyncio.create_task(linger(begun := asyncio.Event())))
    await begun.wait()
"""


def test_a_waiting_task_gives_up_its_connection_as_the_log_advises(postgres, program):
    import psycopg

    home, _ = postgres
    program.start(ONE_SLOT + DJANGO % (home, 0) + RELEASING)
    assert program.run("releasing", *"abcd") == 0
    with psycopg.connect(host=home, user="test", dbname="postgres", autocommit=True) as database:
        clients = "select count(*) from pg_stat_activity where backend_type = 'client backend'"
        assert until(lambda: database.execute(clients).fetchone()[0] <= 2, 10)


CLOSED_LOOP = """
TASKS = []

@worker.handler("closed loop")
def closes_its_loop(job: BlockingItem[str]):
    async def poll():
        await Row.objects.acreate()
        loop.stop()
        await asyncio.sleep(600)

    loop = asyncio.new_event_loop()
    TASKS.append(loop.create_task(poll()))
    loop.run_forever()
    loop.close()
"""


def test_a_task_of_a_closed_loop_keeps_no_connection(postgres, program):
    import psycopg

    home, _ = postgres
    program.start(ONE_SLOT + DJANGO % (home, 0) + CLOSED_LOOP)
    assert program.run("closed loop", *"abcd") == 0
    with psycopg.connect(host=home, user="test", dbname="postgres", autocommit=True) as database:
        clients = "select count(*) from pg_stat_activity where backend_type = 'client backend'"
        # The other one is that of the import.
        assert until(lambda: database.execute(clients).fetchone()[0] <= 2, 10)


def test_the_log_names_the_remedy_for_too_many_connections(postgres, program):
    import psycopg

    home, _ = postgres
    with psycopg.connect(host=home, user="test", dbname="postgres", autocommit=True) as database:
        database.execute("create user few connection limit 2; grant all on schema public to few")
    code = DJANGO.replace('USER="test"', 'USER="few"') % (home, 0)
    program.start(WORKER + code + OVERLAPPING)
    program.add("asyncio", *["crowd"] * 3)
    program.expect('lower Worker(concurrency=), or on PostgreSQL set "pool" in the OPTIONS')


LOCKING = """
import django
from asgiref.sync import sync_to_async
from django.conf import settings

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "OPTIONS": %r}
settings.configure(DATABASES={"default": database, "unused": {"ENGINE": "missing_driver"}})
django.setup()
from django.db import connection, transaction

connection.cursor().execute("create table counter as select 0 as count")

@sync_to_async
@transaction.atomic
def async_work(value):
    (count,) = connection.cursor().execute("select count from counter").fetchone()
    time.sleep(0.05)
    connection.cursor().execute(f"update counter set count = {count + 1}")
"""


@pytest.mark.parametrize("options", [{}, {"transaction_mode": "IMMEDIATE", "timeout": 60}])
def test_the_log_names_a_remedy_for_the_lock_of_sqlite_that_works(program, options):
    pytest.importorskip("django")
    program.start(WORKER + LOCKING % options)
    failed = program.run("asyncio", *["count"] * 8)
    with closing(sqlite3.connect(program.path / "db")) as database:
        assert database.execute("select count from counter").fetchone() == (8 - failed,)
    assert bool(failed) == (not options)
    assert program.output().count('set "transaction_mode": "IMMEDIATE"') == failed
    assert "missing_driver" not in program.output()


SQLITE = """
import logging
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}})

class DatabaseLog(logging.Handler):
    def emit(self, record):
        connection.cursor()
        print("stored", record.exc_info[0].__name__)

logging.getLogger().addHandler(DatabaseLog(logging.ERROR))

def hang(seconds):
    time.sleep(seconds)

async def async_work(value):
    await asyncio.wait_for(sync_to_async(hang)(int(value)), 0.5 if int(value) else None)
"""


def test_a_django_job_that_times_out_is_logged_and_delays_no_stop(program):
    pytest.importorskip("django")
    program.start(ONE_SLOT + SQLITE)
    assert program.run("asyncio", "0", "600") == 1
    program.expect("stored TimeoutError")
    program.worker.terminate()
    assert program.worker.wait(60) == 0


GEVENT = "from gevent import monkey\nmonkey.patch_all()\n"


def test_a_worker_runs_and_stops_under_gevent(program):
    pytest.importorskip("gevent")
    program.start(GEVENT + WORKER + "def work(value): time.sleep(0.01)")
    assert [program.run(queue, *"abcdefghijkl") for queue in QUEUES * 2] == [0] * 6
    program.worker.terminate()
    assert program.worker.wait(60) == 0
    assert "Traceback" not in program.output()


@pytest.mark.skipif(sys.platform != "linux", reason="the default reactor differs")
def test_a_worker_refuses_a_reactor_that_gevent_has_not_patched(program):
    pytest.importorskip("gevent")
    program.start_worker("from twisted.internet import reactor\n" + GEVENT + WORKER, "unix:unused")
    assert program.worker.wait(60) == 1
    program.expect("gevent or eventlet has patched the threads")


def test_a_worker_refuses_both_kinds_of_handlers_with_gevent_and_django(program):
    pytest.importorskip("gevent")
    pytest.importorskip("django")
    program.start_worker(GEVENT + WORKER + SQLITE, "unix:unused")
    assert program.worker.wait(60) == 1
    program.expect("move the handlers of AsyncItem")


CRASH = """
import ctypes, logging, resource

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
logging.getLogger("shop").addHandler(logging.StreamHandler())
logging.getLogger("library").addHandler(logging.NullHandler())
logging.getLogger(__name__).addHandler(logging.NullHandler())
logging.getLogger("audit").addHandler(logging.FileHandler("audit.log"))

def work(value):
    logging.getLogger("shop.mail").warning("own handler")
    logging.getLogger("other").warning("default handler")
    logging.getLogger("library.pool").warning("secret")
    logging.getLogger("audit").error("secret")
    logging.getLogger(__name__).info("own package")
    logging.getLogger("httpx").info("secret")
    ctypes.string_at(0)
"""


def test_each_log_line_and_the_stack_of_a_crash_are_printed_once(program):
    program.start(WORKER + CRASH)
    program.add("thread", "crash")
    assert program.worker.wait(60) < 0
    texts = "own handler", "default handler", "own package", " in in_thread", "secret"
    assert [program.output().count(each) for each in texts] == [1, 1, 1, 1, 0]


HELPER = """
def work(value):
    print("printed", value)
    while not os.path.exists("stopping"):
        time.sleep(0.02)
    with subprocess.Popen(["sleep", "20"]) as helper:
        helper.terminate()
    raise OSError(f"the helper ended with {helper.returncode}")
"""


def test_output_failures_and_the_signals_of_children_get_through(program):
    program.start(WORKER + DICT_CONFIG + HELPER)
    program.add("thread", "early")
    program.expect("printed early")
    program.worker.terminate()
    program.expect("The worker stops")
    program.worker.terminate()
    (program.path / "stopping").touch()
    assert program.worker.wait(60) == 0
    assert "OSError: the helper ended with -15" in program.output()


TRANSPORT = """
import functools, json, sentry_sdk

class Transport(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            with open(%r, "a") as file:
                file.write(json.dumps(event) + "\\n")

sentry_sdk.init = functools.partial(
    sentry_sdk.init, "http://key@localhost/1", transport=Transport, auto_enabling_integrations=False
)
"""
TAGS = """
sentry_sdk.set_tag("import", "yes")

def work(value):
    sentry_sdk.set_tag(value, "yes")
    raise OSError(value)
"""


def test_sentry_gets_failed_jobs_and_calls_with_the_setup_of_the_manual(program):
    pytest.importorskip("sentry_sdk")
    manual = (CHECKOUT / "docs/howto/integrations.md").read_text("utf-8")
    (setup,) = re.findall(r"```python\n([^`]*sentry_sdk[^`]*)```", manual)
    (path := program.path / "events").touch()
    setup = TRANSPORT % str(path) + setup + DICT_CONFIG

    def events(logger):
        found = map(json.loads, path.read_text().split("\n")[:-1])
        return [each for each in found if each.get("logger") == logger]

    def last_exception():
        return events("raft.calls")[-1]["exception"]["values"][-1]

    program.start(setup + WORKER + TAGS, APP + setup, call_timeout=1, busy_timeout=2)
    assert [program.run(queue, queue) for queue in QUEUES] == [1, 1, 1]
    assert [set(it["tags"]) for it in events("raft.worker")] == [{"import", it} for it in QUEUES]
    program.client.write(["fill", {}])
    with pytest.raises(RaftError):
        program.client.write(["divide", {}])
    assert last_exception()["type"] == "ZeroDivisionError"
    for call, name in (program.client.write, "hang"), (program.client.read, "stall"):
        with pytest.raises(RaftError):
            call([name, {}], timeout=2)
        text = f"{name}() was interrupted"
        assert until(lambda text=text: text in last_exception()["value"], 60)
        assert not last_exception().get("stacktrace", {}).get("frames")
    assert len(events("shop")) == 1
    assert path.stat().st_size < 1_000_000
