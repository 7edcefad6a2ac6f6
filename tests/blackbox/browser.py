"""Headless Chromium, and a tab that records everything that the dashboard must never do."""

import contextlib
from collections.abc import Iterator
from typing import Any, Literal, Self

from playwright.sync_api import APIResponse, Browser, ConsoleMessage, Locator, Request, expect, sync_playwright

from support import TIMEOUT, require_node_module, require_tool, wait_for

DESKTOP = (1280, 900)
PHONE = (360, 740)

# Chromium would otherwise contact its vendor's servers.
OFFLINE_FLAGS = ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic"]
REPORT_VIOLATIONS = """
addEventListener("securitypolicyviolation", (event) => {
  console.error(`CSP violation: ${event.effectiveDirective} blocked ${event.blockedURI} ${event.sample}`);
});
"""
LEAVE_PAGE = "(path) => { window.previousPage = document.querySelector('[data-page]'); location.hash = path; }"
RUN_AXE = """
async () => (await axe.run({ resultTypes: ["violations"], preload: false })).violations.flatMap((violation) =>
  violation.nodes.map((node) => `${violation.id}: ${node.html.slice(0, 200)}: ${node.failureSummary}`))
"""


@contextlib.contextmanager
def launch() -> Iterator[Browser]:
    """Starts the Chromium that is installed on the PATH."""
    program = require_tool("chromium", "chromium-browser", "google-chrome")
    expect.set_options(timeout=TIMEOUT * 1000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=[*OFFLINE_FLAGS, "--no-proxy-server"])
        try:
            yield browser
        finally:
            browser.close()


class Tab:
    """One page with storage and connections of its own.

    It is a context manager. On exit it fails if there was a CSP violation, a console error, an uncaught exception,
    a native dialog or a request to another origin. A test with failing requests sets `failed_requests_expected`.
    """

    def __init__(self, browser: Browser, origin: str) -> None:
        self.origin = origin
        self.failed_requests_expected = False
        self.faults: list[str] = []
        self.writes: list[str] = []
        self.loads = 0
        self._context = browser.new_context(viewport={"width": DESKTOP[0], "height": DESKTOP[1]})
        self._context.set_default_timeout(TIMEOUT * 1000)
        self._context.add_init_script(REPORT_VIOLATIONS)
        self._context.on("request", self._on_request)
        self.page = self._context.new_page()
        self.page.on("console", self._on_console)
        self.page.on("pageerror", lambda error: self.faults.append(f"uncaught exception: {error}"))
        self.page.on("dialog", lambda dialog: self.faults.append(f"native dialog: {dialog.message}"))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._context.close()
        if error and self.faults:
            error.add_note("\n".join(self.faults))
        assert error or not self.faults, "\n".join(self.faults)

    def _on_request(self, request: Request) -> None:
        if not request.url.startswith(f"{self.origin}/"):
            self.faults.append(f"request to another origin: {request.url}")
        path = request.url.removeprefix(self.origin)
        self.loads += request.is_navigation_request()
        if request.method != "GET" and path.startswith(("/v1/", "/demo/")) and "dry_run=true" not in path:
            self.writes.append(f"{request.method} {path.partition('?')[0]}")

    def _on_console(self, message: ConsoleMessage) -> None:
        is_expected = self.failed_requests_expected and message.text.startswith("Failed to load resource")
        if message.type == "error" and not is_expected:
            self.faults.append(f"console error: {message.text} ({message.location['url']})")

    def log_in(self, link: str) -> None:
        """Opens a login link, and waits for the overview."""
        self.page.goto(link)
        self.expect_state("live")
        self.wait_for_page("overview")

    def visit(self, path: str, page: str) -> Locator:
        """Follows an address such as `/services/web`, and returns the page's root once all its parts have loaded."""
        if self.page.url != f"{self.origin}/#{path}":
            # Consecutive addresses may show the same kind of page, but a new path always replaces the root element.
            self.page.evaluate(LEAVE_PAGE, path)
            wait_for(lambda: self.page.evaluate("!window.previousPage.isConnected"), f"the page {path}", interval=0.02)
        return self.wait_for_page(page)

    def wait_for_page(self, page: str) -> Locator:
        """Returns the root of a page once all its parts have loaded."""
        root = self.page.locator(f"[data-page={page}]")
        expect(root).to_be_visible()
        expect(self.page.locator("[aria-busy=true]")).to_have_count(0)
        return root

    def expect_state(self, state: Literal["login", "live", "stale"]) -> None:
        """Waits for a state of the connection."""
        expect(self.page.locator("html")).to_have_attribute("data-state", state)

    def request(self, method: str, path: str, body: Any = None) -> APIResponse:
        """Calls the API with the page's token."""
        token = self.page.evaluate("localStorage['muster.token']")
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        return self._context.request.fetch(self.origin + path, method=method, headers=headers, data=body)

    def display(self, theme: Literal["light", "dark"], size: tuple[int, int]) -> None:
        """Sets the preferred color scheme and the window size."""
        self.page.emulate_media(color_scheme=theme, reduced_motion="reduce")
        self.page.set_viewport_size({"width": size[0], "height": size[1]})

    def accessibility_violations(self) -> list[str]:
        """Runs all default rules of axe-core, and checks that the page does not scroll horizontally."""
        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate((require_node_module("axe-core") / "axe.min.js").read_text())
        violations: list[str] = self.page.evaluate(RUN_AXE)
        excess = self.page.evaluate("document.documentElement.scrollWidth - document.documentElement.clientWidth")
        return violations + ([f"the page is {excess} px wider than the window"] if excess > 0 else [])
