"""A service that keeps a copy of all keys below config/: python config_service.py ADDRESS...

Change one with `raft kv set config/colour green`. Ctrl-C ends it.
"""

import sys
from collections.abc import Callable

from twisted.application.service import Service
from twisted.internet import reactor
from twisted.internet.defer import Deferred

from raft import RaftClient
from raft.coordination import GONE, Coordination


class Settings(Service):
    """`values` costs nothing to read, and stays as it is while the cluster is away."""

    def __init__(self, coordination: Coordination, changed: Callable[[object], None]) -> None:
        self.coordination, self.changed = coordination, changed
        self.values: dict[str, object] = {}

    def startService(self) -> None:
        Service.startService(self)
        self.watch = self.coordination.watch("config/", reload=True)
        self.following = Deferred.fromCoroutine(self.follow())

    def stopService(self) -> Deferred[None]:
        Service.stopService(self)
        self.watch.close()
        return self.following

    async def follow(self) -> None:
        async for change in self.watch:
            values = ({} if change.reset else self.values) | dict(change.items)
            self.values = {key: value for key, value in values.items() if value is not GONE}
            self.changed(self.values)


settings = Settings(Coordination(RaftClient(sys.argv[1:])), lambda now: print(now, flush=True))
reactor.callWhenRunning(settings.startService)
reactor.addSystemEventTrigger("before", "shutdown", settings.stopService)
reactor.run()
