"""A class with jobs, and a worker for `raft worker`."""

import multiprocessing
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from pydantic import BaseModel

from raft.blocking import BlockingItem
from raft.objects import AsyncProxy, BlockingProxy, DeferredProxy, Durable, Refusal, command, query
from raft.worker import Worker


@dataclass
class Charge:
    number: int


@dataclass
class Fee(Charge): ...


@dataclass
class LateFee(Fee): ...


@dataclass
class Refund:
    number: int


class Patch(BaseModel):
    number: int
    name: str = ""


class Declined(Refusal): ...


KINDS = {each.__name__: each for each in (Charge, Fee, LateFee, Refund, Patch, dict)}


class App(Durable, renamed={"Refund": "Repayment"}):
    notes: tuple[str, ...] = ()

    @command
    def put(self, kind: str, count: int = 1, attempts: int = 5, delay: int = 0) -> None:
        for number in range(count):
            self.enqueue("work", KINDS[kind](number=number), attempts=attempts, delay=delay)

    @command
    def note(self, text: str) -> None:
        self.notes += (text,)

    @command
    def decline(self, crashes: bool = False) -> None:
        raise ValueError if crashes else Declined

    @query
    def seen(self) -> list[str]:
        return sorted(self.notes)


class Blocking(BlockingProxy, App): ...


class Async(AsyncProxy, App): ...


class Twisted(DeferredProxy, App): ...


worker = Worker(stop_seconds=0.2)


@worker.handler("work")
def charge(job: BlockingItem[Charge], app: Blocking) -> None:
    if job.value.number:
        raise SystemExit("out of paper")
    child = multiprocessing.get_context("fork").Process(target=threading.Event().wait, args=[90])
    child.start()
    child.terminate()
    child.join()
    app.note("began")
    ThreadPoolExecutor().submit(threading.Event().wait).result()
