"""An application that writes 0, 1, 2 ...: `numbered_writer.py write|read MACHINE CERTIFICATE`.

`write` prints each number once it is acknowledged, and a failure with "failed" before it, until its
standard input is closed. `read` prints the numbers that the cluster has, in its order.
"""

import itertools
import select
import sys

from raft import Credentials, RaftError
from raft.blocking import BlockingClient

ADDRESSES = ["10.0.0.1:8001", "10.0.0.2:8001", "10.0.0.3:8001"]
PAUSE_SECONDS = 0.02


def write(client: BlockingClient, machine: str) -> None:
    if machine == "sqlite":
        client.write(["execute", "CREATE TABLE numbers (number INTEGER)"])
    for number in itertools.count():
        if select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
            return
        insert = ["execute", "INSERT INTO numbers VALUES (?)", [number]]
        try:
            client.write(insert if machine == "sqlite" else ["append", "numbers", number])
        except RaftError as error:
            print("failed", number, type(error).__name__, flush=True)
        else:
            print(number, flush=True)


def read(client: BlockingClient, machine: str) -> None:
    if machine == "sqlite":
        rows = client.read(["query", "SELECT number FROM numbers ORDER BY rowid"])["rows"]
        print(*(number for (number,) in rows))
    else:
        print(*client.read(["get", "numbers"]))


if __name__ == "__main__":
    action, machine, certificate = sys.argv[1:]
    with BlockingClient(ADDRESSES, tls=Credentials(certificate), timeout_seconds=60) as client:
        {"write": write, "read": read}[action](client, machine)
