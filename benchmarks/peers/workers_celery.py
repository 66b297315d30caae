"""The application of `workers.py` for Celery, which keeps each job until it has returned."""

from collections.abc import Callable

from celery import Celery
from workers_job import run

app = Celery()
app.conf.task_acks_late = True
app.conf.task_reject_on_worker_lost = True
app.conf.task_ignore_result = True
task = app.task(run)


def connect(broker: str) -> Callable[[int], object]:
    """Return the function that puts a job."""
    app.conf.broker_url = broker
    return task.delay
