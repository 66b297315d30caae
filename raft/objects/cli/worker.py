"""raft worker: run the handlers of jobs."""

from __future__ import annotations

import importlib
import io
import logging
import os
import sys
import threading
import time
import traceback
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import click

from raft.cli.cluster_options import Cluster, cluster_options
from raft.cli.reactor import END_SECONDS, perform
from raft.errors import BadConfiguration, cause_of
from raft.runtime.application_log import logger, show_info, take_unhandled
from raft.runtime.fault_handler import enable_fault_handler
from raft.runtime.stop_signals import reset_in_forks

if TYPE_CHECKING:
    from raft.objects.cli.lease_keeper import LeaseKeeper
    from raft.objects.worker import Worker

CLEANUP_SECONDS: Final = 1.0
CALL_SECONDS: Final = 60.0
"""The default timeout of a handler's calls. One that times out makes its job run again."""


@click.command()
@click.argument("name", metavar="MODULE:NAME")
@cluster_options
def worker(cluster: Cluster, as_json: bool, name: str) -> None:
    """Run the handlers of the raft.worker.Worker called NAME in MODULE.

    The module may be in the current directory. The worker waits for a cluster that is down. After
    SIGTERM or Ctrl-C it lets the running jobs end, and exits with 0. Here --timeout limits each
    attempt of a handler's call to the cluster, and is 60 by default. A finishing command that times
    out beside other calls is sent once more when the cluster answers, so it can take longer.
    """
    from twisted.internet.defer import CancelledError, Deferred

    del as_json
    enable_fault_handler()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    found = _load(name)
    if threading.get_ident.__module__ != "_thread":
        _refuse_late_patch()
        _refuse_django_beside_asyncio(found)
    given = click.get_current_context().params["timeout_seconds"]
    seconds = given or max(cluster.timeout_seconds, CALL_SECONDS)
    _start_logging(name.partition(":")[0])
    reset_in_forks()

    async def work(reactor: Any) -> None:
        from raft.objects.worker.django_connections import manage_reactor_threads

        manage_reactor_threads()
        client = cluster.client(reactor, sessions=True, timeout_seconds=seconds)
        keeper = _start_keeper(reactor, cluster, found)
        service = found.service(client)
        service.startService()
        logger("raft.worker").info("Waiting for jobs in: %s", ", ".join(found._queues))
        with suppress(CancelledError):
            await Deferred()
        await service.stopService()
        if keeper is not None:
            keeper.close()
        await client.close()

    with suppress(click.Abort):
        perform(work, found._settings.stop_seconds + END_SECONDS)
    _end_abandoned_jobs()


def _start_keeper(reactor: Any, cluster: Cluster, found: Worker) -> LeaseKeeper | None:
    """Start the process that renews the lease, if several jobs can run in threads."""
    from raft.blocking import BlockingItem
    from raft.objects.cli.lease_keeper import LEAST_THREADS, LeaseKeeper

    settings = found._settings
    queues = [each for each in found._queues.values() if BlockingItem in each.item_classes()]
    if len(queues) * settings.concurrency < LEAST_THREADS:
        return None
    keeper = LeaseKeeper(reactor, cluster, settings.lease_seconds)
    found._settings = settings._replace(note_threads=keeper.note)
    return keeper


def _end_abandoned_jobs() -> None:
    """Let cancelled tasks clean up, but do not let a job's own threads prevent the exit."""
    threads = [each for each in threading.enumerate() if each.name.startswith("raft worker")]
    deadline = time.monotonic() + CLEANUP_SECONDS
    for each in threads:
        each.join(max(0, deadline - time.monotonic()))
    if any(each.is_alive() for each in threads):
        sys.stdout.flush()
        timer = threading.Timer(2 * CLEANUP_SECONDS, os._exit, [0])
        timer.daemon = True
        timer.start()


def _load(name: str) -> Worker:
    from raft.objects.worker import Worker

    path, _, variable = name.partition(":")
    if not all(map(str.isidentifier, [*path.split("."), variable])):
        raise click.UsageError(f"{name!r} is not MODULE:NAME; for mailer.py, give mailer:worker")
    sys.path.insert(0, os.getcwd())
    try:
        module = importlib.import_module(path)
    except BadConfiguration as error:
        raise click.ClickException(f"cannot import {path}: {cause_of(error)}") from error
    except Exception as error:
        frames = [it for it in traceback.extract_tb(error.__traceback__) if it.name == "<module>"]
        where = f" at {frames[-1].filename}:{frames[-1].lineno}" if frames else ""
        is_missing = isinstance(error, ModuleNotFoundError)
        remedy = "install it, or run this in its directory" if is_missing else "correct the module"
        raise click.ClickException(
            f"cannot import {path} ({type(error).__name__}{where}: {error}); {remedy}"
        ) from error
    if not isinstance(found := getattr(module, variable, None), Worker):
        raise click.ClickException(
            f"{name} is not a Worker; name a variable such as `worker = raft.worker.Worker()`"
        )
    return found


def _refuse_late_patch() -> None:
    """Refuse threads that are greenlets beside a reactor whose waits would block them all."""
    from twisted.internet import reactor

    if type(reactor).__name__ in ("EPollReactor", "KQueueReactor"):
        raise click.ClickException(
            "gevent or eventlet has patched the threads, but not Twisted's reactor; patch all "
            "modules, in the first lines of the worker's module"
        )


def _refuse_django_beside_asyncio(found: Worker) -> None:
    """Refuse greenlets in which Django would see the asyncio loop, and so reject each query."""
    from raft.objects.worker.django_connections import uses_django

    kinds = {kind.__name__ for each in found._queues.values() for kind in each.item_classes()}
    is_mixed = kinds >= {"AsyncItem", "BlockingItem"}
    if is_mixed and uses_django() and not os.environ.get("DJANGO_ALLOW_ASYNC_UNSAFE"):
        raise click.ClickException(
            "under gevent or eventlet, Django rejects the queries of blocking handlers while an "
            "asyncio loop runs; move the handlers of AsyncItem to a worker without that patch"
        )


def _start_logging(module: str) -> None:
    """Print the records that no handler of the application takes to standard error."""
    from twisted.logger import STDLibLogObserver, globalLogBeginner

    handler = logging.StreamHandler()
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
    if take_unhandled(handler, module):
        show_info("raft")
        show_info("twisted")
    globalLogBeginner.beginLoggingTo([STDLibLogObserver()], redirectStandardIO=False)
