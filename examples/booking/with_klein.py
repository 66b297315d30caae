"""A Klein application with a node inside: `python with_klein.py node1.toml 8081`."""

import sys
from datetime import UTC, datetime
from decimal import Decimal

import msgspec
from hall import Hall, SeatTaken
from klein import Klein
from twisted.internet import reactor
from twisted.python.failure import Failure
from twisted.web.iweb import IRequest

import raft
from raft.objects import DeferredProxy


class RemoteHall(DeferredProxy, Hall): ...


node = raft.make_node(sys.argv[1], machine=Hall())
hall = RemoteHall(node)
app = Klein()


@app.route("/seats/<seat>", methods=["POST"])
async def book(_: IRequest, seat: str) -> bytes:
    return msgspec.json.encode(await hall.book(seat, Decimal("12.50"), datetime.now(UTC)))


@app.route("/seats/<seat>", methods=["GET"])
async def find(_: IRequest, seat: str) -> bytes:
    return msgspec.json.encode(await hall.find(seat))


@app.handle_errors(raft.RaftError)
def failed(request: IRequest, failure: Failure) -> bytes:
    awaits_migration = getattr(failure.value, "reason", "") == "stored-types"
    status = 400 if failure.check(raft.Refused) and not awaits_migration else 503
    request.setResponseCode(409 if failure.check(SeatTaken) else status)
    return msgspec.json.encode({"detail": str(failure.value)})


node.startService()
reactor.addSystemEventTrigger("before", "shutdown", node.stopService)
app.run("127.0.0.1", int(sys.argv[2]))
