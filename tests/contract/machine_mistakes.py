"""A correct hand-written state machine, and copies of it that each have one ordinary mistake.

Some are from the trackers of other systems:

- bakwc/PySyncObj 147: the snapshot includes a lock.
- libp2p/go-libp2p-raft 69, on hashicorp/raft: a snapshot is written from the live state.
- huton-io/huton 4, on hashicorp/raft: `restore` does nothing.
- lni/dragonboat 191 and 391: an error that was meant for the caller stops every node.
- openstack-experimental/keystone 1331, on openraft: a snapshot has only a part of the state, and a
  restore leaves the former keys.
"""

from __future__ import annotations

import gzip
import json
import random
import socket
import sys
import threading
import time
import uuid
from collections import defaultdict
from copy import deepcopy
from itertools import count

from twisted.internet.defer import succeed
from zope.interface import implementer

from raft import CommandError, IStateMachine
from raft.machines.slices import packed, unpacked

KEYS = "abcd"


def commands(rng):
    key = rng.choice(KEYS)
    return rng.choice(
        [
            *[["add", key, rng.randrange(1, 9)]] * 3,
            ["take", key, rng.randrange(1, 9)],
            ["delete", key],
            ["account", key, rng.randrange(99)],
            ["order", key],
            ["cancel", rng.randrange(1, 9)],
            ["host", key, rng.choice(["10.0.0.1", "10.0.0.256"])],
        ]
    )


def queries(rng):
    return [rng.choice(["count", "account"]), rng.choice(KEYS)]


@implementer(IStateMachine)
class Store:
    unordered_attributes = ("counts", "accounts", "orders", "hosts")

    def __init__(self):
        self.counts, self.accounts, self.orders, self.hosts = {}, {}, {}, {}
        self.last_order = 0

    def apply(self, command, context):
        return getattr(self, command[0])(*command[1:])

    def add(self, key, amount):
        self.counts[key] = self.counts.get(key, 0) + amount

    def take(self, key, amount):
        if self.counts.get(key, 0) < amount:
            raise CommandError("too-few")
        self.counts[key] -= amount

    def delete(self, key):
        self.counts.pop(key, None)

    def account(self, key, password):
        self.accounts[key] = password

    def order(self, key):
        self.last_order += 1
        self.orders[self.last_order] = key

    def cancel(self, number):
        self.orders.pop(number, None)

    def host(self, key, address):
        if address.endswith("256"):
            self.refuse(address)
        self.hosts[key] = address

    def refuse(self, address):
        raise CommandError("bad-address")

    def query(self, query):
        match query:
            case ["count", key]:
                return self.counts.get(key)
            case ["account", key]:
                return self.accounts.get(key)
        return self.saved()

    def saved(self):
        orders = sorted(self.orders.items(), key=str)
        return [self.counts, self.accounts, orders, self.hosts, self.last_order]

    def load(self, counts, accounts, orders, hosts, last_order):
        self.counts, self.accounts, self.orders = counts, accounts, dict(orders)
        self.hosts, self.last_order = hosts, last_order

    def snapshot(self):
        return [json.dumps(self.saved()).encode()]

    def restore(self, chunks):
        self.load(*json.loads(b"".join(chunks)))


# Commands that are not deterministic.


class ReturnsTheTime(Store):
    def order(self, key):
        super().order(key)
        return time.time_ns()


class StoresTheTime(Store):
    def account(self, key, password):
        self.accounts[key] = [password, time.time_ns()]


class DrawsAnId(Store):
    def order(self, key):
        super().order(key)
        return uuid.uuid4().hex


class EvictsAtRandom(Store):
    def delete(self, key):
        self.counts.pop(evicted := random.choice([*KEYS, *range(1000)]), None)
        return evicted


class StoresItsOwnName(Store):
    """The name stands for any setting of one node."""

    names = count()

    def __init__(self):
        super().__init__()
        self.name = next(self.names)

    def host(self, key, address):
        self.hosts[key] = f"{address} from {self.name}"


# Changes where there must be none.


class ChangesBeforeItRefuses(Store):
    def take(self, key, amount):
        self.counts[key] = self.counts.get(key, 0) - amount
        if self.counts[key] < 0:
            raise CommandError("too-few")


class FailsHalfway(Store):
    def delete(self, key):
        self.last_order += 1
        del self.counts[key]


class PopsInAQuery(Store):
    def query(self, query):
        return self.counts.pop(query[1], None) if query else super().query(query)


class QueriesADefaultdict(Store):
    def query(self, query):
        self.counts = defaultdict(int, self.counts)
        return self.counts[query[1]] if query else super().query(query)


# Exceptions and results.


class ParsesAnAddress(Store):
    def refuse(self, address):
        socket.inet_aton(address)


class Decompresses(Store):
    def refuse(self, address):
        gzip.decompress(address.encode())


class RefusesWithPermissionError(Store):
    def refuse(self, address):
        raise PermissionError("not allowed")


class OpensAFile(Store):
    def refuse(self, address):
        open(f"/nonexistent/{address}").close()


class Recurses(Store):
    def refuse(self, address):
        self.refuse(address)


class Exits(Store):
    def refuse(self, address):
        sys.exit("bad address")


class ReturnsADeferred(Store):
    def order(self, key):
        return succeed(super().order(key))


class IsAsync(Store):
    async def apply(self, command, context):
        return super().apply(command, context)


# Snapshots that lose state.


class ForgetsADict(Store):
    def snapshot(self):
        counts, _, *rest = self.saved()
        return [json.dumps([counts, {}, *rest]).encode()]


class ForgetsADictThatNoQueryReads(Store):
    def snapshot(self):
        *first, _, last_order = self.saved()
        return [json.dumps([*first, {}, last_order]).encode()]


class ForgetsACounter(Store):
    def snapshot(self):
        return [json.dumps([*self.saved()[:-1], 0]).encode()]


class RestoresAPart(Store):
    def load(self, counts, accounts, *rest):
        super().load(counts, {}, *rest)


class RestoresNothing(Store):
    def restore(self, chunks):
        pass


class RestoresIntoTheFormerState(Store):
    def load(self, counts, *rest):
        super().load(self.counts | counts, *rest)


class SavesIntegerKeysAsJson(Store):
    def snapshot(self):
        counts, accounts, _, *rest = self.saved()
        return [json.dumps([counts, accounts, self.orders, *rest]).encode()]


class ForgetsAnIndex(Store):
    def __init__(self):
        super().__init__()
        self.by_password = {}

    def account(self, key, password):
        super().account(key, password)
        self.by_password[key] = password

    def query(self, query):
        return (
            self.by_password.get(query[1])
            if query and query[0] == "account"
            else super().query(query)
        )


# Snapshots that are read too late.


class Lines(Store):
    """Correct, with a line for each count."""

    def lines(self, counts):
        yield json.dumps(self.saved()[1:]).encode() + b"\n"
        for key in KEYS:
            yield json.dumps([key, counts.get(key)]).encode() + b"\n"

    def snapshot(self):
        return list(self.lines(self.counts))

    def restore(self, chunks):
        first, *rest = map(json.loads, b"".join(chunks).splitlines())
        self.load({key: value for key, value in rest if value is not None}, *first)


class YieldsFromTheLiveDict(Lines):
    def snapshot(self):
        yield from self.lines(self.counts)


class ReturnsAGeneratorOverTheLiveDict(Lines):
    def snapshot(self):
        return self.lines(self.counts)


class Packed(Store):
    """Correct, with `packed` and `unpacked`."""

    def snapshot(self):
        return packed(deepcopy(self.saved()))

    def restore(self, chunks):
        self.load(*(part for parts in unpacked(chunks) for part in parts))


class PacksTheLiveState(Packed):
    """The copy of the list does not protect the dicts in it."""

    def snapshot(self):
        return packed(self.saved())


class PacksAGeneratorOverTheLiveState(Packed):
    """A small state fits into the first chunk, which is made at once."""

    def snapshot(self):
        return packed(each for each in self.saved())


# Snapshots that fail.


class ExpectsTheSameChunks(Lines):
    def restore(self, chunks):
        super().restore(json.dumps(json.loads(each)).encode() + b"\n" for each in chunks if each)


class ReadsOneChunk(Store):
    def restore(self, chunks):
        super().restore([next(chunks)])


class ReturnsBytes(Store):
    def snapshot(self):
        return super().snapshot()[0]


class ReturnsStrings(Store):
    def snapshot(self):
        return [json.dumps(self.saved())]


class SavesALock(Store):
    def __init__(self):
        super().__init__()
        self.lock = threading.Lock()

    def snapshot(self):
        return [json.dumps(vars(self)).encode()]


class RestoreRaises(Store):
    def restore(self, chunks):
        self.load(**json.loads(b"".join(chunks)))


# Declarations.


class LacksTheInterfaceForVersions(Store):
    version, active_version = 2, 1

    def switch(self, version):
        pass


class LacksRestore(Store):
    restore = None
