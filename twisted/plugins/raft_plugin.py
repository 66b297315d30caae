"""Tell twistd that there is a `raft` command; the options are loaded only when it is used."""

import gc

from twisted.application.service import ServiceMaker


class _NodeMaker(ServiceMaker):
    @property
    def options(self):  # type: ignore[no-untyped-def]
        # Modules live until the process ends, so a collection would traverse them in vain.
        was_enabled = gc.isenabled()
        gc.disable()
        try:
            return super().options
        finally:
            gc.freeze()
            if was_enabled:
                gc.enable()


raft = _NodeMaker("raft", "raft.tap", "Run a node of a replicated state machine.", "raft")
