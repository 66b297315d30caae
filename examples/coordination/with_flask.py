"""Sell each seat once, from any number of workers: gunicorn --preload -w 4 with_flask:app"""

import os

from flask import Flask
from flask.typing import ResponseReturnValue

from raft.blocking import BlockingCoordination

NODES = os.environ.get("RAFT_ENDPOINTS", "127.0.0.1:8001").replace(",", " ").split()

app = Flask(__name__)
coordination = BlockingCoordination(NODES, timeout_seconds=10)  # each worker connects by itself


@app.post("/<show>")
def sell(show: str) -> ResponseReturnValue:
    with coordination.lock(show) as hold:
        sold = coordination.get(f"sold/{show}")
        seat = 1 if sold is None else sold.value + 1
        is_sold, _ = coordination.commit([hold.proof], [["set", f"sold/{show}", seat]])
    return {"seat": seat} if is_sold else ({"error": "the lock was lost"}, 503)
