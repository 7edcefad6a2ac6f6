"""The browser's side of `just bench dashboard`, which starts it as `bench_dashboard.py MUSTERCTL [OPTION...]`.

It reads one command per line, and prints one time in milliseconds for each:

    load            starts a server, opens the overview with an empty cache, and prints the time until it is usable
    open N SERVERS  opens one overview in Chromium and N - 1 simulated ones, at SERVERS processes of `musterctl ui`
    shown SERVICE   prints the time from the commit of the service's latest failover until Chromium showed it
    close           closes the overviews and their servers
"""

import contextlib
import html
import http.client
import json
import re
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path

from playwright.sync_api import Browser, expect

from browser import Tab, launch
from cluster import environment, run
from sse import Stream
from support import TIMEOUT, background, wait_for
from ui_client import Client, LocalServer, log_in, origin_of

# Records the time of the first frame after each change of the page, with the failovers that it shows.
RECORDER = """
window.framesShown = [];
new MutationObserver(() => {
  const page = document.querySelector("[data-page=overview]");
  if (!page?.querySelector("[data-node]")) return;
  const lanes = page.querySelectorAll("[data-section=failover] [data-recovery]");
  const frame = { revision: Number(page.dataset.revision), from: [...lanes].map((lane) => lane.dataset.from) };
  requestAnimationFrame(() => setTimeout(() => {
    window.framesShown.push({ ...frame, time: Date.now(), sinceNavigation: performance.now() });
  }));
}).observe(document, { childList: true, subtree: true, attributes: true });
"""

# Seconds. An open page is refreshed at this interval, and after every change.
REFRESH = 0.9


@contextlib.contextmanager
def simulated_overview(client: Client) -> Iterator[None]:
    """Makes the requests of an open overview. Twenty real ones would keep two cores busy with rendering."""
    closed, changed, loaded = threading.Event(), threading.Event(), threading.Event()
    includes: list[str] = []

    def follow_ticks() -> None:
        connection = http.client.HTTPConnection(client.origin.removeprefix("http://"), timeout=TIMEOUT)
        with Stream(connection, "/v1/watch?ticks=only", {"Authorization": f"Bearer {client.token}"}) as stream:
            version = None
            while not closed.is_set():
                if (latest := stream.tick()["version"]) != version:
                    version = latest
                    changed.set()

    def load_page() -> None:
        while not closed.is_set():
            changed.clear()
            if (reply := client.get("/ui/overview")).status == 200:
                includes[:] = map(html.unescape, re.findall(r'data-include="([^"]*)"', reply.body.decode()))
                loaded.set()
            changed.wait(REFRESH)

    def load_includes() -> None:
        while not closed.wait(REFRESH):
            for path in list(includes):
                client.get(f"/ui{path}")

    with ThreadPoolExecutor(3) as threads:
        tasks = [threads.submit(task) for task in (follow_ticks, load_page, load_includes)]
        try:
            assert loaded.wait(TIMEOUT), "the overview did not load"
            yield
        finally:
            closed.set()
            changed.set()
    for task in tasks:
        task.result()


class Bench:
    """The open overviews and their servers."""

    def __init__(self, browser: Browser, musterctl: list[str], directory: Path) -> None:
        self.browser = browser
        self.musterctl = musterctl
        self.directory = directory
        self.tabs: list[Tab] = []
        self.cleanup = contextlib.ExitStack()

    def _server(self) -> LocalServer:
        log, command = (
            self.directory / f"ui-{time.monotonic_ns()}.log",
            [*self.musterctl, "-o", "json", "ui", "--no-open"],
        )
        server = LocalServer(self.cleanup.enter_context(background(command, log, env=environment())), log)
        wait_for(server.links, "the first link", interval=0.01)
        return server

    def _overview(self, server: LocalServer) -> None:
        link = server.new_link()
        tab = self.cleanup.enter_context(Tab(self.browser, origin_of(link)))
        tab.page.add_init_script(RECORDER)
        tab.page.goto(link)
        expect(tab.page.locator("[data-page=overview] [data-node]").first).to_be_visible()
        self.tabs.append(tab)

    def load(self) -> float:
        """Measures from the navigation, through the login and the server's first read, to the first complete frame."""
        self._overview(self._server())
        page = self.tabs[0].page
        first = wait_for(lambda: page.evaluate("window.framesShown[0]"), "the first frame")
        self.close()
        return float(first["sinceNavigation"])

    def open(self, count: str, servers: str) -> float:
        """Opens overviews, and returns the time that this took."""
        begin = time.monotonic()
        started = [self._server() for _ in range(int(servers))]
        self._overview(started[0])
        for number in range(1, int(count)):
            self.cleanup.enter_context(simulated_overview(log_in(started[number % len(started)].new_link())))
        return (time.monotonic() - begin) * 1000

    def shown(self, service: str) -> float:
        """Measures from the leader's timestamp of the log entry, which it takes before the commit."""
        listed = run(*self.musterctl, "-o", "json", "recoveries", "--service", service).stdout
        recovery = max(json.loads(listed)["recoveries"], key=lambda record: record["revision"])
        find = "({revision, from}) => window.framesShown.find((f) => f.revision >= revision && f.from.includes(from))"
        frame = wait_for(lambda: self.tabs[0].page.evaluate(find, recovery), "the overview to show the failover")
        return float(frame["time"] - datetime.fromisoformat(recovery["detected"]).timestamp() * 1000)

    def close(self) -> float:
        """Checks that the overviews were still being updated, and closes them."""
        for tab in self.tabs:
            tab.expect_state("live")
        self.tabs.clear()
        self.cleanup.close()
        return 0.0

    def execute(self, line: str) -> float:
        """Runs one command."""
        match line.split():
            case ["load"]:
                return self.load()
            case ["open", count, servers]:
                return self.open(count, servers)
            case ["shown", service]:
                return self.shown(service)
            case ["close"]:
                return self.close()
        raise SystemExit(f"unknown command {line!r}\n\n{__doc__}")


def main() -> None:
    """Runs the commands of the standard input."""
    if len(sys.argv) < 2:
        raise SystemExit(__doc__)
    with tempfile.TemporaryDirectory() as directory, launch() as browser:
        bench = Bench(browser, sys.argv[1:], Path(directory))
        with bench.cleanup:
            for line in sys.stdin:
                print(bench.execute(line), flush=True)


if __name__ == "__main__":
    main()
