"""Remake status-page.png from three real nodes: `python docs/images/screenshot.py`.

It needs the dependency group `browser`, and Chromium on the PATH.
"""

import shutil
import tempfile
import threading
from pathlib import Path

from playwright.sync_api import sync_playwright

from raft.blocking import BlockingClient
from raft.config.node_files import HTTP_ABOVE_PEERS
from raft.testing.processes import ProcessCluster

PICTURE = Path(__file__).with_name("status-page.png")
LOAD_SECONDS = 300
"""The charts show five minutes."""


def write(client: BlockingClient, done: threading.Event) -> None:
    """Give the page a load to show."""
    while not done.wait(0.005):
        client.write(["set", "visits", 1])


def photograph(url: str) -> None:
    """Save the top of the page once its charts have some history."""
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page = browser.new_page(viewport={"width": 1280, "height": 629})
        page.goto(url)
        page.wait_for_timeout(LOAD_SECONDS * 1000)
        page.screenshot(path=PICTURE)
        browser.close()


with tempfile.TemporaryDirectory() as directory:
    cluster = ProcessCluster(directory, cluster="orders")
    done = threading.Event()
    try:
        cluster.start_processes()
        with BlockingClient(cluster.addresses, timeout_seconds=60) as client:
            leader, _ = client.leader()
            writer = threading.Thread(target=write, args=[client, done], daemon=True)
            writer.start()
            photograph(f"http://127.0.0.1:{cluster.node(leader).place.port + HTTP_ABOVE_PEERS}/")
            done.set()
            writer.join()
    finally:
        cluster.destroy()
