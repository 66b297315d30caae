"""Readiness notifications for systemd; see sd_notify(3)."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from typing import Any, Final

from attrs import define
from twisted.logger import Logger

_log = Logger()

POLL_SECONDS: Final = 0.1
VARIABLE: Final = "NOTIFY_SOCKET"


@define(eq=False)
class Supervisor:
    """Notifies the service manager that started this process, and does nothing if there is none."""

    reactor: Any
    unready: Callable[[], str]
    """Returns why the node is not ready, or "" if it is ready."""
    _last_sent: str = ""
    _has_warned: bool = False
    _call: Any = None

    def watch(self) -> None:
        """Report the startup's progress repeatedly, until the manager has received READY=1."""
        self._call = None
        if not os.environ.get(VARIABLE):
            return
        reason = " ".join(self.unready().split())
        message = f"STATUS=Not ready: {reason}" if reason else "READY=1\nSTATUS="
        self._notify(message)
        if reason or self._last_sent != message:
            self._call = self.reactor.callLater(POLL_SECONDS, self.watch)

    def stop(self) -> None:
        """Notify the manager that the node is stopping."""
        call, self._call = self._call, None
        if call is not None:
            call.cancel()
        self._notify("STOPPING=1")

    def _notify(self, message: str) -> None:
        path = os.environ.get(VARIABLE)
        if not path or message == self._last_sent:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
                # A busy manager must not delay heartbeats; `watch` sends the message again.
                channel.setblocking(False)
                channel.sendto(message.encode(), "\0" + path[1:] if path[0] == "@" else path)
        except OSError as error:
            if not self._has_warned:
                line = "Cannot notify the service manager at {path} at present: {error}"
                _log.warn(line, path=path, error=error)
            self._has_warned = True
        else:
            self._last_sent, self._has_warned = message, False
