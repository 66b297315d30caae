"""Measures a `Durable` class beside PostgreSQL, each on three servers, in short alternating turns.

    python benchmarks/peers/postgresql.py [--rounds 15] [--seconds 0.4] [--directory DIR]

README.md says what to install, and what each row does.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib.util import find_spec
from itertools import count, product
from pathlib import Path
from typing import Any, ClassVar

from attrs import frozen
from booking_classes import PRICE, SHOWS, BlockingHall
from client_loads import Operation, process_rate, thread_rate
from python_clients import Row, compare
from systems import HERE, HOST, START_SECONDS, CannotRun, free_ports

from raft.blocking import BlockingClient
from raft.testing.processes import ProcessCluster

SCHEMA = f"""
CREATE TABLE seats (seat bigint PRIMARY KEY, name text NOT NULL, price numeric NOT NULL);
CREATE TABLE takings (show int PRIMARY KEY, total numeric NOT NULL DEFAULT 0);
INSERT INTO takings (show) SELECT generate_series(0, {SHOWS - 1});
INSERT INTO seats VALUES (0, 'name', {PRICE})
"""
TAKE_SEAT = "INSERT INTO seats VALUES (%(seat)s, %(name)s, %(price)s) ON CONFLICT DO NOTHING"
ADD_PRICE = "UPDATE takings SET total = total + %(price)s WHERE show = %(show)s"
BOOK = f"WITH taken AS ({TAKE_SEAT} RETURNING 1) {ADD_PRICE} AND EXISTS (SELECT FROM taken)"
FIND = "SELECT name, price FROM seats WHERE seat = %s"
CALLERS = (
    ("threads", thread_rate, 1),
    ("threads", thread_rate, 32),
    ("processes", partial(process_rate, start_method="fork"), 8),
)


def bookings(worker: int) -> Iterator[dict[str, Any]]:
    """Yield the arguments for seats that no other worker, and no earlier turn, has taken."""
    for seat in count((worker << 50) + time.monotonic_ns() // 1000):
        yield {"seat": seat, "name": "name", "price": PRICE, "show": seat % SHOWS}


@frozen
class Txraft:
    """The threads of a process share one `BlockingClient`."""

    name: ClassVar[str] = "txraft"
    addresses: list[str]

    @classmethod
    def start(cls, stack: ExitStack, place: Path) -> Txraft:
        os.environ["PYTHONPATH"] = str(HERE)
        cluster = ProcessCluster(place / "txraft", machine="booking_classes:Hall")
        stack.callback(cluster.destroy)
        cluster.start_processes()
        with (system := cls(cluster.addresses)).connect() as hall:
            hall.book(0, "name", PRICE)
        return system

    @contextmanager
    def connect(self) -> Iterator[BlockingHall]:
        with BlockingClient(self.addresses, timeout_seconds=START_SECONDS) as client:
            yield BlockingHall(client)

    def statement(self, hall: BlockingHall, worker: int) -> Operation:
        given = bookings(worker)
        return lambda: hall.book(next(given)["seat"], "name", PRICE)

    transaction = statement

    def read(self, hall: BlockingHall, _: int) -> Operation:
        return lambda: hall.find(0)


@frozen
class PostgreSQL:
    """A primary that commits when one of two standbys has synced too; a connection per worker."""

    name: ClassVar[str] = "PostgreSQL"
    port: int

    @classmethod
    def start(cls, stack: ExitStack, place: Path) -> PostgreSQL:
        programs = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
        if chosen := os.environ.get("POSTGRES_BIN"):
            programs = Path(chosen).resolve()
        if programs is None or not find_spec("psycopg"):
            raise CannotRun('install the package postgresql, and pip install "psycopg[binary]"')
        (home := place / "postgresql").mkdir()
        options = {"cwd": home, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        if os.geteuid() == 0:
            # PostgreSQL refuses to run as root.
            place.chmod(0o711)
            shutil.chown(home, options.setdefault("user", "nobody"))
        ports = [str(each) for each in free_ports(3)]
        create = [programs / "initdb", "-A", "trust"]
        copy = [programs / "pg_basebackup", "-R", "-c", "fast", "-h", HOST, "-p", ports[0]]
        for port, words in zip(ports, [create, copy, copy], strict=True):
            subprocess.run([*words, "-U", "postgres", "-D", port], check=True, **options)
            serve = [programs / "postgres", "-D", port, "-h", HOST, "-p", port, "-k", ""]
            serve += ["-c", "synchronous_standby_names=ANY 1 (*)"]
            server = stack.enter_context(subprocess.Popen(serve, **options))
            stack.callback(server.send_signal, signal.SIGQUIT)
            while subprocess.call([programs / "pg_isready", "-h", HOST, "-p", port], **options):
                if server.poll() is not None:
                    raise CannotRun("a server did not start")
                time.sleep(0.1)
        with (system := cls(int(ports[0]))).connect() as connect:
            connect().execute(SCHEMA)
        return system

    @contextmanager
    def connect(self) -> Iterator[Any]:
        import psycopg

        with ExitStack() as stack:
            address = f"postgresql://postgres@{HOST}:{self.port}"
            yield lambda: stack.enter_context(psycopg.connect(address, autocommit=True))

    def transaction(self, connect: Any, worker: int) -> Operation:
        connection, given = connect(), bookings(worker)

        def book() -> None:
            with connection.transaction():
                if connection.execute(TAKE_SEAT, booking := next(given)).rowcount:
                    connection.execute(ADD_PRICE, booking)

        return warmed(book)

    def statement(self, connect: Any, worker: int) -> Operation:
        connection, given = connect(), bookings(worker)
        return warmed(lambda: connection.execute(BOOK, next(given)))

    def read(self, connect: Any, _: int) -> Operation:
        connection = connect()
        return warmed(lambda: connection.execute(FIND, [0]).fetchone())


def warmed(operation: Operation) -> Operation:
    """Repeat an operation until psycopg has prepared it, and the server has kept its plan."""
    for _ in range(12):
        operation()
    return operation


def main() -> None:
    """Start both clusters, and print one JSON object for each row."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--seconds", type=float, default=0.4)
    parser.add_argument("--directory", help="where logs go; a temporary one by default")
    given = parser.parse_args()
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=given.directory)))
        systems: list[object] = [Txraft.start(stack, place)]
        try:
            systems.append(PostgreSQL.start(stack, place))
        except CannotRun as error:
            print(f"without PostgreSQL: {error}", file=sys.stderr)
        for name, (kind, rate, workers) in product(["transaction", "statement", "read"], CALLERS):
            row = Row(f"{name}, {kind}", partial(rate, name), workers)
            print(json.dumps(compare(row, systems, given)), flush=True)


if __name__ == "__main__":
    main()
