"""The state machine of the incidents."""

import json
import os
import uuid

from zope.interface import implementer

from raft import IStateMachine


@implementer(IStateMachine)
class Notes:
    """A state machine with faults: `random` diverges, and files make snapshots fail or forget."""

    def __init__(self):
        self.notes = []

    def apply(self, command, context):
        self.notes.append(uuid.uuid4().hex if command == "random" else command[:9])
        return self.notes[-1]

    def query(self, query):
        return self.notes

    def snapshot(self):
        if os.path.exists("no-snapshots"):
            raise ValueError("not now")
        return [json.dumps([] if os.path.exists("forgetful") else self.notes).encode()]

    def restore(self, chunks):
        self.notes = json.loads(b"".join(chunks))
