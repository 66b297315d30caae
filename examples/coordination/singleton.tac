import os

from twisted.application.internet import TimerService
from twisted.application.service import Application

from raft import RaftClient
from raft.coordination import Coordination, Hold, SingletonService

NODES = os.environ.get("RAFT_ENDPOINTS", "127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003")


def send_reminders(hold: Hold) -> None:
    hold.check()  # raises if another process may be in charge
    print(f"reminders sent with token {hold.token}")


def reminders(hold: Hold) -> TimerService:
    return TimerService(1, send_reminders, hold)


application = Application("reminders")
coordination = Coordination(RaftClient(NODES.replace(",", " ").split()))
SingletonService(reminders, coordination, "reminders").setServiceParent(application)
