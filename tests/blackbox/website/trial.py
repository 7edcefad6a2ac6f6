"""The measurement of one event, from a calm site until the cluster has recovered."""

import contextlib
import time
from collections.abc import Iterator

from support import wait_for
from website.deployment import Deployment
from website.monitor import Monitor
from website.outcome import Outcome
from website.software import Version
from website.visitors import Visitors

# Seconds without a disturbed request before an event, and after which its disturbance counts as ended.
CALM_BEFORE = 1
CALM_AFTER = 4
# Seconds for which a fault lasts at least. Its effect may be delayed, for example by health checks.
SHORTEST_FAULT = 10
# Seconds in which the cluster, and then the site, must recover from a repaired fault.
RECOVERY_LIMIT = 90


class Trial:
    """An event prepares itself, and then causes and repairs its fault within `measured`.

    `target` has both primaries, a web instance and the address. `sibling` has the other web instance.
    """

    def __init__(self, site: Deployment, version: Version) -> None:
        self.site, self.servers, self.version = site, site.servers, version
        self.target, self.sibling, self.spare = site.arrange()
        self.visitors = Visitors(self.servers.client, site.authority.context())
        self.outcome = Outcome()

    @contextlib.contextmanager
    def measured(self) -> Iterator[None]:
        """Runs the visitors, and fills in `outcome`."""
        with self.visitors:
            self._wait_calm(CALM_BEFORE)
            with Monitor(self.servers, self.spare) as monitor:
                start = time.monotonic()
                yield
                try:
                    self.site.wait_recovered(RECOVERY_LIMIT)
                    self._wait_calm(CALM_AFTER, not_before=time.monotonic() + 2)
                except AssertionError as error:
                    print(error, flush=True)
                    self.outcome.has_recovered = False
                    self.outcome.defects.append(f"no recovery within {RECOVERY_LIMIT} s")
        stored = set(self.site.sql("SELECT form_data->>'name' FROM wagtailforms_formsubmission"))
        notified = set(self.site.sql("SELECT name FROM blog_notification"))
        self.outcome.count_requests(self.visitors.requests, start)
        self.outcome.count_writes(self.visitors.requests, stored, notified)
        self.outcome.judge_check(monitor.verdicts, start)
        self.outcome.restarts = monitor.restarts

    def hold(self, limit: float) -> None:
        """Lets a fault last until the site works in spite of it, or until it has disturbed for `limit` seconds."""
        begun = time.monotonic()
        time.sleep(SHORTEST_FAULT)
        while not self.visitors.is_calm(CALM_AFTER):
            if any(each.is_disturbed for each in self.visitors.requests if each.sent > begun + limit):
                self.outcome.needed_repair = True
                return
            time.sleep(0.2)

    def _wait_calm(self, seconds: float, not_before: float = 0) -> None:
        def is_calm() -> bool:
            assert self.visitors.is_calm(seconds), self.visitors.requests[-10:]
            return time.monotonic() > not_before

        wait_for(is_calm, "the site to answer every request in time", RECOVERY_LIMIT, interval=0.2)
