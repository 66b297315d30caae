"""The state machine of the incidents, and the faults of its host.

Only nodes import this module. A fault lasts while its file exists in the working directory.
"""

import errno
import json
import os
import socket
import sys
import time
import uuid
from pathlib import Path

from zope.interface import implementer

from raft import IStateMachine
from raft.storage.files import RealFiles

NODE = Path(sys.argv[-1]).stem


def has(fault):
    """Return whether all nodes have this fault, or this node alone."""
    return os.path.exists(fault) or os.path.exists(f"{NODE}.{fault}")


@implementer(IStateMachine)
class Notes:
    """A state machine with faults. The command `random` gives each node another result."""

    def __init__(self):
        self.notes = []

    def apply(self, command, context):
        note = uuid.uuid4().hex if command == "random" else command[:9]
        self.notes.append(note.upper() if has("shouts") else note)
        return None if has("wrong-results") else note

    def query(self, query):
        return self.notes

    def snapshot(self):
        if has("no-snapshots"):
            raise ValueError("not now")
        return [json.dumps([] if has("forgetful") else self.notes).encode()]

    def restore(self, chunks):
        if has("writes-a-file"):
            Path("restored").write_text("done")
        self.notes = json.loads(b"".join(chunks))


class ComparedNotes(Notes):
    compare_snapshots = True


def on_a_slow_disk(sync):
    def slowly(*arguments):
        if has("slow-disk"):
            time.sleep(1)
        while has("hung-disk"):
            time.sleep(0.1)
        return sync(*arguments)

    return slowly


def connect_through_the_firewall(self, address, connect=socket.socket.connect_ex):
    return errno.EHOSTUNREACH if has("firewall") else connect(self, address)


def accept_through_the_firewall(self, accept=socket.socket.accept):
    """Drop the connections to the port that the file `NODE.firewall` names."""
    connection, address = accept(self)
    if has("firewall") and Path(f"{NODE}.firewall").read_text() == str(self.getsockname()[1]):
        connection.close()
        raise BlockingIOError(errno.EAGAIN, "dropped")
    return connection, address


RealFiles.fdatasync = on_a_slow_disk(RealFiles.fdatasync)
RealFiles.pwrite_synced = on_a_slow_disk(RealFiles.pwrite_synced)
socket.socket.connect_ex = connect_through_the_firewall
socket.socket.accept = accept_through_the_firewall
