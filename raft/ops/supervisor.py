"""Telling systemd when a node is ready, and why it is not; see sd_notify(3)."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from typing import Any, Final

from attrs import define
from twisted.logger import Logger

_log = Logger()

LOOK_SECONDS: Final = 0.1
VARIABLE: Final = "NOTIFY_SOCKET"


@define(eq=False)
class Supervisor:
    """The service manager that started this process; without one nothing is done."""

    reactor: Any
    unready: Callable[[], str]
    """Returns why the node is not ready, or nothing."""
    _said: str = ""
    _has_warned: bool = False
    _call: Any = None

    def watch(self) -> None:
        """Tell how the start goes, until the manager has accepted the message that it is ready."""
        self._call = None
        if not os.environ.get(VARIABLE):
            return
        reason = " ".join(self.unready().split())
        message = f"STATUS=Not ready: {reason}" if reason else "READY=1\nSTATUS="
        self._tell(message)
        if reason or self._said != message:
            self._call = self.reactor.callLater(LOOK_SECONDS, self.watch)

    def stop(self) -> None:
        """Tell that the node stops."""
        call, self._call = self._call, None
        if call is not None:
            call.cancel()
        self._tell("STOPPING=1")

    def _tell(self, message: str) -> None:
        path = os.environ.get(VARIABLE)
        if not path or message == self._said:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
                # A busy manager must not delay heartbeats; `watch` sends the message again.
                channel.setblocking(False)
                channel.sendto(message.encode(), "\0" + path[1:] if path[0] == "@" else path)
        except OSError as error:
            if not self._has_warned:
                line = "The service manager at {path} takes no message at present: {error}"
                _log.warn(line, path=path, error=error)
            self._has_warned = True
        else:
            self._said, self._has_warned = message, False
