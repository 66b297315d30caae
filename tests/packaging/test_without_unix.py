"""A caller may run on Windows, which lacks these modules and names."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

HIDING = """
import os, select, signal, socket, sys, time

# These choose their own code by the platform's name.
import asyncio, concurrent.futures.thread, multiprocessing, ssl, subprocess, tempfile, uuid
import prometheus_client, twisted.application.service, twisted.internet.endpoints
import twisted.internet.posixbase, twisted.protocols.amp

def hide(module, names):
    for name in names.split():
        vars(module).pop(name, None)

for name in "fcntl grp pty pwd resource syslog termios tty".split():
    sys.modules[name] = None
hide(os, "O_CLOEXEC O_DIRECTORY O_NOFOLLOW O_NONBLOCK fdatasync fork geteuid getuid killpg pread")
hide(os, "pwrite pwritev register_at_fork sysconf uname")
hide(select, "POLLERR POLLHUP POLLIN POLLOUT epoll poll")
hide(signal, "SIGALRM SIGCHLD SIGHUP SIGKILL SIGPIPE SIGQUIT SIGUSR1 SIGVTALRM pthread_kill")
hide(signal, "pthread_sigmask setitimer")
hide(socket, "AF_UNIX MSG_DONTWAIT MSG_NOSIGNAL TCP_USER_TIMEOUT")
hide(time, "CLOCK_BOOTTIME CLOCK_MONOTONIC clock_gettime tzset")
"""
CALLER = """
from raft import RaftClient
from raft.aio import *
from raft.blocking import *
from raft.codec import *
from raft.coordination import *
from raft.errors import *
from raft.objects import *
from raft.worker import *

class App(Durable):
    rows: Table[int, str]
    by_name = Index[str, int, str]("rows", lambda _, name: name)

    @command(cron="@daily")
    def clear(self) -> None: ...

for proxy in AsyncProxy, BlockingProxy, DeferredProxy:
    type("Remote", (proxy, App), {})
"""


def test_a_caller_imports_nothing_that_only_unix_has():
    run = subprocess.run([sys.executable, "-c", HIDING + CALLER], capture_output=True, text=True)
    assert run.returncode == 0, run.stderr
