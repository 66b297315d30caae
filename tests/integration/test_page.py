"""The page in headless Chromium, on real nodes. Screenshots go to build/screenshots."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from raft.blocking import BlockingClient
from raft.config.node_files import HTTP_ABOVE_PEERS
from raft.ops.chronicle import Chronicle
from raft.security.access import hashed
from raft.security.private_files import write_private
from raft.testing.processes import ProcessCluster
from tests.ops.statuses import PROBLEMS, status_with

pytestmark = [pytest.mark.integration, pytest.mark.slow]

NAMES = (os.environ.get("RAFT_BROWSER", ""), "chromium", "chromium-browser", "google-chrome")
BROWSER = next(filter(None, map(shutil.which, NAMES)), None)
SHOTS = Path(os.environ.get("RAFT_CHECKOUT") or Path(__file__).parents[2], "build", "screenshots")
VIEWS = (("desktop", 1440, 900), ("phone", 375, 740))
WAIT_MS = 60_000

if not os.environ.get("RAFT_BROWSER"):
    pytest.importorskip("playwright", reason="needs the dependency group `browser`")
    if BROWSER is None:
        pytest.skip("no Chromium: install one, or set RAFT_BROWSER", allow_module_level=True)


@contextmanager
def browsing(cluster: ProcessCluster, id: str, password: str = "") -> Iterator[Any]:
    """Yield a tab that must show no error, and ask no other server than the node `id`.

    With a `password` it uses HTTPS, and types that if the browser asks for one.
    """
    from playwright.sync_api import sync_playwright

    scheme = "https" if password else "http"
    login = {"username": "anybody", "password": password} if password else None
    url = f"{scheme}://127.0.0.1:{cluster.node(id).place.port + HTTP_ABOVE_PEERS}/"
    wrong: list[str] = []
    with sync_playwright() as playwright:
        nowhere_else = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
        flags = ["--disable-gpu", "--no-proxy-server", nowhere_else]
        browser = playwright.chromium.launch(executable_path=BROWSER, args=flags)
        page = browser.new_page(base_url=url, http_credentials=login, ignore_https_errors=True)
        page.set_default_timeout(WAIT_MS)
        page.on("console", lambda said: said.type == "error" and wrong.append(said.text))
        page.on("pageerror", lambda error: wrong.append(str(error)))
        page.on("dialog", lambda dialog: wrong.append(dialog.message))
        page.on("request", lambda asked: asked.url.startswith(url) or wrong.append(asked.url))
        yield page
        browser.close()
    # The browser itself reports a stream whose node is gone.
    assert [each for each in wrong if "net::ERR_" not in each] == []


def sees(page: Any, where: str, text: str) -> None:
    from playwright.sync_api import expect

    expect(page.locator(where)).to_contain_text(text, timeout=WAIT_MS)


def examine(page: Any, name: str, themes: tuple[str, ...] = ("light", "dark")) -> None:
    """Check the page at both sizes, and keep pictures of it."""
    from axe_playwright_python.sync_playwright import Axe

    for view, width, height in VIEWS[::-1]:
        page.set_viewport_size({"width": width, "height": height})
        for theme in themes:
            page.emulate_media(color_scheme=theme)
            path = SHOTS / f"{name}-{view}-{theme}.png"
            page.screenshot(path=path, full_page=True, caret="initial", animations="disabled")
            found = Axe().run(page, options={"preload": False, "resultTypes": ["violations"]})
            assert not found.violations_count, found.generate_report()
        assert page.evaluate("document.documentElement.scrollWidth") <= width


@pytest.mark.deep
def test_the_page_follows_a_cluster_through_its_failures(make_cluster: Any) -> None:
    cluster = make_cluster(settings={"election_timeout": 2.0})
    cluster.start_processes()
    client = BlockingClient(cluster.addresses, timeout_seconds=60)
    client.write(["set", "a", 0])
    leader, _ = client.leader()
    own, other = sorted(set(cluster.nodes) - {leader})
    with client, browsing(cluster, own) as page:
        page.goto("/")
        sees(page, "#spoken", "demo: Healthy")
        sees(page, "#fact-leader", leader)
        assert page.locator("#members tr").count() == 3
        # A follower's page has the leader's load, and the third node's disk.
        for number in range(3000):
            client.write(["set", "a", number])
            if "p99" in page.inner_text("#fact-load-more"):
                break
        assert number < 2999
        sees(page, f"#members [data-key={other}]", "ms")
        examine(page, "healthy")
        sees(page, "#fact-load-more", "no writes are pending")
        by_keyboard(page)
        lose_a_follower(page, cluster, other)
        lose_the_majority(page, cluster, own, client)
        cluster.kill(own, signal.SIGTERM)
        sees(page, "#verdict", f"No connection to {own}")
        sees(page, "#problems", "raft status --endpoint")
        examine(page, "no-connection", ("light",))
        assert cluster.node(own).process.wait(60) == -signal.SIGTERM
        cluster.start_processes()
        sees(page, "#verdict", "Healthy")
        sees(page, "#link", "Live")
    assert not any("Traceback" in node.log for node in cluster.nodes.values())


def test_a_token_is_the_password_for_the_page_of_a_node_with_tls(make_cluster: Any) -> None:
    cluster, token = make_cluster(size=1, tls=True), "a-token-of-enough-letters"
    (node,) = cluster.nodes.values()
    access = f'[tokens]\n"reader/me" = "{hashed(token.encode())}"'
    write_private(cluster.directory / "access.toml", access.encode())
    node.config_path.write_text(node.config_path.read_text().replace("# access =", "access ="))
    # The loopback is treated as if other hosts reached it.
    exposed = "import raft.ops.http as h; h.needs_https = bool"
    node.program = [sys.executable, "-c", f"{exposed}; import twisted.scripts.twistd as t; t.run()"]
    cluster.start_processes()
    with BlockingClient(node.address, tls=cluster.credentials("admin"), timeout_seconds=60) as up:
        up.write(["set", "a", 0])
    with browsing(cluster, node.id, token) as page:
        assert page.goto("/").status == 200
        sees(page, "#link", "Live")
        sees(page, "#fact-leader", node.id)


def by_keyboard(page: Any) -> None:
    page.keyboard.press("Tab")
    sees(page, ":focus", "Skip to the nodes")
    page.press("#charts", "ArrowLeft")
    sees(page, "#charts", " at ")
    for key in ("Tab", "Enter"):
        page.keyboard.press(key)
    sees(page, "#groups", "Committed up to")
    page.keyboard.press("Enter")
    page.locator("#more > summary").blur()


def lose_a_follower(page: Any, cluster: ProcessCluster, id: str) -> None:
    page.evaluate(
        """() => { window.heard = []; const spoken = document.getElementById("spoken");
        new MutationObserver(() => heard.push(spoken.textContent))
            .observe(spoken, {childList: true}); }"""
    )
    cluster.kill(id)
    sees(page, "#spoken", f"{id} is unreachable")
    sees(page, "#problems", f"--replace {id}")
    sees(page, "#quorum", "2 of 3")
    examine(page, "lost-node")
    assert page.evaluate("heard").count(f"demo: {id} is unreachable") == 1
    cluster.node(id).start()
    sees(page, "#verdict", "Healthy")


def lose_the_majority(page: Any, cluster: ProcessCluster, own: str, client: BlockingClient) -> None:
    leader, _ = client.leader()
    leader = client.transfer_leadership() if leader == own else leader
    cluster.kill(leader)
    client.write(["set", "b", 1])
    transfer_target, _ = client.leader()
    sees(page, "#fact-leader", transfer_target)
    sees(page, "#events", f"{transfer_target} elected leader")
    (last,) = set(cluster.running) - {own}
    # Its connections stay open: only its missing reports tell.
    cluster.pause(last)
    sees(page, "#verdict", "have stopped")
    sees(page, "#fact-leader", "None")
    sees(page, "#fact-behind", "Not known")
    sees(page, "#fact-load-more", "only a leader measures this")
    examine(page, "lost-majority")
    cluster.resume(last)


@pytest.mark.deep
def test_every_problem_is_shown_and_names_stay_text(shared: ProcessCluster) -> None:
    name, body = "<img src=x onerror=alert(1)>", ""
    with browsing(shared, "node1") as page:
        page.route("**/events", lambda to: to.fulfill(body=body, content_type="text/event-stream"))
        for kind in PROBLEMS:
            chronicle = Chronicle(1e9)
            chronicle.take(status_with("", name), 1e9 + 1)
            chronicle.take(status_with(kind, name), 1e9 + 100)
            body = "".join(
                f"retry: 500\nevent: {word}\ndata: {json.dumps(said)}\n\n"
                for word, said in (("history", chronicle.history()), ("state", chronicle.state))
            )
            page.goto("/")
            sees(page, "#verdict", chronicle.state["problems"][0]["title"])
            page.click("#more summary")
            sees(page, "#groups", "Cluster id")
            sees(page, "#cluster", PROBLEMS[kind][0].get("cluster", name))
            assert page.locator("img").count() == 0
            assert not {"undefined", "NaN", "null"} & set(page.inner_text("body").split())
            if kind == "diverged":
                examine(page, kind, ("dark",))


def test_the_application_is_shown_without_its_rows(make_cluster: Any, tmp_path: Path) -> None:
    name = "<img src=x onerror=alert(1)>"
    settings = {
        "machine_path": str(Path(__file__).parents[1] / "objects/ops"),
        "election_timeout": 2.0,
    }
    cluster = make_cluster(size=2, machine="shop:Shop", settings=settings)
    cluster.start_processes()
    path, program = str(tmp_path / "backup"), Path(sys.executable).with_name("raft")

    def raft(*words: str) -> None:
        subprocess.run([program, *words, "-e", cluster.addresses[0]], check=True, timeout=60)

    with BlockingClient(cluster.addresses, timeout_seconds=60) as client:
        client.write(["fill", {"count": 1234}])
        client.write(["mail", {"queue": name, "count": 4321}])
        client.write(["bill_all", {"name": name}])
        client.backup(path)
        raft("restore", path, "--replace", "--yes", "--hold-timers")
        with browsing(cluster, "node1") as page:
            client.transfer_leadership("node1")
            client.write(["bill_later"])
            page.goto("/")
            sees(page, "#verdict", "Timers and jobs are held")
            texts = {"tables": "users1,234", "indexes": "by_name1,234", "methods": "bill_later100"}
            texts |= {"queues": f"{name}4,321", "passes": name, "schedules": "every 3600 s"}
            for key, text in texts.items():
                sees(page, f"#lists > [data-key={key}]", text)
            assert page.locator("img").count() == 0
            assert not {"secret", "undefined", "NaN", "null"} & set(page.inner_text("body").split())
            examine(page, "application", ("light",))
            raft("timers", "release")
            sees(page, "#verdict", "Timers are failing")
            client.transfer_leadership("node2")
            sees(page, "#lists", "Only the leader runs commands: see the page of node2")
