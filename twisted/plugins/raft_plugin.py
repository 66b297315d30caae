"""Tell twistd that there is a `raft` command; the options are loaded only when it is used."""

from twisted.application.service import ServiceMaker


class _NodeMaker(ServiceMaker):
    @property
    def options(self):  # type: ignore[no-untyped-def]
        from raft.runtime.heap import loading

        with loading():
            return super().options


raft = _NodeMaker("raft", "raft.tap", "Run a node of a replicated state machine.", "raft")
