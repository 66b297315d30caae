"""The subscription service of the examples, under uvicorn on three real nodes with TLS."""

import ast
import json
import shutil
import signal
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from importlib.util import find_spec
from pathlib import Path

import pytest

from raft.blocking import BlockingClient
from raft.errors import CommandError, RaftError
from raft.testing.ports import free_base_port
from raft.testing.processes import ProcessCluster, start_process
from tests.contract.callers import until

EXAMPLE = Path(__file__).parents[2] / "examples" / "subscriptions"
SECONDS = 90


@pytest.mark.parametrize("name", ["billing.py", "billing_2.py"])
def test_the_class_and_its_models_have_at_most_60_lines(name):
    parts = ast.parse((EXAMPLE / name).read_text()).body
    assert sum(it.end_lineno - it.lineno + 1 for it in parts if hasattr(it, "name")) <= 60


class Service:
    """Three nodes, a web server and two workers."""

    def __init__(self, directory, stack):
        self.cluster = cluster = ProcessCluster(
            directory, machine="billing:Billing", settings={"snapshot_entries": 200}, tls=True
        )
        stack.callback(cluster.destroy)
        shutil.copy(EXAMPLE / "billing.py", directory)
        cluster.start_processes()
        self.client = stack.enter_context(
            BlockingClient(
                cluster.addresses, timeout_seconds=SECONDS, tls=cluster.credentials("admin")
            )
        )
        self.port, self.charges = free_base_port(1, [0]) + 1, directory / "charges"
        python = [
            "env",
            "PYTHONUNBUFFERED=",
            f"RAFT_ENDPOINTS={','.join(cluster.addresses)}",
            f"RAFT_CERTIFICATE={directory / 'tls' / 'writer.pem'}",
            sys.executable,
            "-B",
        ]
        web = ["-m", "uvicorn", "--app-dir", EXAMPLE, "--port", str(self.port), "web:app"]
        main = f"from raft.cli.main import main; import os; os.chdir({str(EXAMPLE)!r}); main()"
        worker = ["-c", main, "worker", "charger:worker"], self.charges
        for words, log in ((web, directory / "web.log"), worker, worker):
            process = start_process([*python, *words], log)
            stack.callback(process.wait)
            stack.callback(process.kill)
        self.months, self.is_over = {}, threading.Event()

    def ask(self, method, customer, **body):
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=SECONDS)) as connection:
            headers = {"Content-Type": "application/json"}
            connection.request(method, f"/subscriptions/{customer}", json.dumps(body), headers)
            answer = connection.getresponse()
            return answer.status, json.load(answer)

    def is_up(self):
        with suppress(ConnectionRefusedError):
            return self.ask("GET", "nobody")[0] == 404

    def sell(self):
        """Add customers whose past months are due at once, and whose next one is due soon."""
        while not self.is_over.wait(0.2):
            due, customer = datetime.now(UTC) + timedelta(seconds=2), f"c{len(self.months)}"
            earlier = (due - timedelta(days=days) for days in range(28, 63))
            start = next(each for each in earlier if each.day == due.day)
            plan, expected = {"price": "9.90", "start": start.isoformat()}, {200}
            while (status := self.ask("POST", customer, **plan)[0]) == 503:
                assert not self.is_over.is_set()
                expected.add(409)
            assert status in expected
            self.months[customer] = (due.month - start.month) % 12 + 1

    def wait_for_charges(self):
        wanted = self.charges.read_text().count("Charged") + 6
        assert until(lambda: self.charges.read_text().count("Charged") >= wanted, SECONDS)

    def follows(self, node):
        with suppress(RaftError):
            return self.client.status(node.address, 1)["leader"]

    def deploy(self, name):
        shutil.copy(EXAMPLE / name, self.cluster.directory / "billing.py")
        for node in self.cluster.nodes.values():
            node.signal(signal.SIGTERM)
            node.process.wait(SECONDS)
            node.start()
            assert until(lambda node=node: self.follows(node), SECONDS), node.log
        self.wait_for_charges()

    def payments(self):
        return {each: self.ask("GET", each)[1].get("payments") for each in self.months}


@pytest.mark.integration
@pytest.mark.slow
@pytest.mark.skipif(not find_spec("fastapi"), reason="needs the dependency group `servers`")
def test_each_renewal_is_charged_once_through_a_deploy_a_rollback_and_a_kill(tmp_path):
    with ExitStack() as stack:
        service = Service(tmp_path, stack)
        assert until(service.is_up, SECONDS), (tmp_path / "web.log").read_text()
        later = {"start": "2100-01-01T00:00:00Z"}
        found = [service.ask("POST", "later", price=it, **later)[0] for it in ("0", "5", "5")]
        assert found == [422, 200, 409]
        assert service.ask("POST", "x" * 600, price="5")[0] == 400
        selling = stack.enter_context(ThreadPoolExecutor(1)).submit(service.sell)
        stack.callback(service.is_over.set)
        service.wait_for_charges()

        service.deploy("billing_2.py")
        service.client.write(discount := ["give_discount", {"customer": "later", "amount": "2"}])
        service.deploy("billing.py")
        with pytest.raises(CommandError, match="give_discount"):
            service.client.write(discount)
        assert service.ask("DELETE", "later")[0] == 200
        service.cluster.kill(service.client.leader()[0])
        service.wait_for_charges()
        service.cluster.start_processes()
        service.deploy("billing_2.py")
        service.is_over.set()
        selling.result()

        expected = {customer: ["9.90"] * count for customer, count in service.months.items()}
        assert until(lambda: service.payments() == expected, SECONDS), service.payments()
        lines = service.charges.read_text().splitlines()
        assert Counter(it for it in lines if " INFO " not in it and " WARNING " not in it) == {
            f"Charged 9.90 for {customer}/{month + 1}": 1
            for customer, count in service.months.items()
            for month in range(count)
        }
        row = service.client.read(["find", {"customer": "later"}])
        assert (row["discount"], row["is_active"], row["payments"]) == ("2", False, [])
        assert not [log for log in tmp_path.glob("*.log") if "Traceback" in log.read_text()]
