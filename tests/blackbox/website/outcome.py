"""The figures of one event, and their comparison with its budget. Nothing here reads a clock or a cluster."""

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from website.monitor import Verdict
from website.visitors import SLOW, Request

# Seconds of a disturbance after which `check` must report a problem.
CHECK_GRACE = 10


@dataclass
class Outcome:
    """The result of one event. Times are seconds since its start."""

    requests: int = 0
    # The number of failed requests for each cause.
    errors: dict[str, int] = field(default_factory=dict)
    # The least number of moments such that each failed request was in flight at one of them.
    interruptions: int = 0
    # The seconds in which a request was sent that failed or was slow.
    disturbed: list[int] = field(default_factory=list)
    longest_wait: float = 0
    restarts: dict[str, int] = field(default_factory=dict)
    acknowledged_writes: int = 0
    lost_writes: int = 0
    # The acknowledged writes whose Celery task had run by the end of the event.
    finished_tasks: int = 0
    # "right", "missed", "false alarm", or "not due" if no disturbance lasted long enough.
    check: str = "not due"
    # The new problems that `check` has reported.
    problems: list[str] = field(default_factory=list)
    earlier_problems: list[str] = field(default_factory=list)
    has_recovered: bool = True
    # Whether the site was still disturbed when the benchmark repaired the fault.
    needed_repair: bool = False
    # Other defects, each of which misses the budget.
    defects: list[str] = field(default_factory=list)

    @property
    def failed(self) -> int:
        return sum(self.errors.values())

    def count_requests(self, requests: Sequence[Request], start: float) -> None:
        """Counts the requests that ended after `start`. One that was in flight then belongs to the first second."""
        requests = [each for each in requests if each.sent + each.wait >= start]
        self.requests = len(requests)
        self.errors = dict(Counter(each.error for each in requests if each.error))
        self.disturbed = sorted({max(0, int(each.sent - start)) for each in requests if each.is_disturbed})
        self.longest_wait = max(each.wait for each in requests)
        moment = -math.inf
        for ended, sent in sorted((each.sent + each.wait, each.sent) for each in requests if each.error):
            if sent > moment:
                moment = ended
                self.interruptions += 1

    def count_writes(self, requests: Sequence[Request], stored: set[str], notified: set[str]) -> None:
        """Compares the acknowledged submissions with the database."""
        acknowledged = {each.write for each in requests if each.write and each.ended and not each.error}
        self.acknowledged_writes = len(acknowledged)
        self.lost_writes = len(acknowledged - stored)
        self.finished_tasks = len(acknowledged & notified)

    def judge_check(self, verdicts: Sequence[Verdict], start: float) -> None:
        """Judges the verdicts, of which the first precedes the event and the last follows the recovery."""
        earlier = verdicts[0].problems
        self.earlier_problems = sorted(earlier)
        self.problems = sorted({problem for each in verdicts for problem in each.problems - earlier})
        for verdict in verdicts:
            second = int(verdict.time - start)
            is_lasting = sum(second - 2 * CHECK_GRACE <= each < second for each in self.disturbed) >= CHECK_GRACE
            # The last requests of an outage can be slow although its cause has ended.
            continues = any(second + 2 <= each < second + 5 for each in self.disturbed)
            if is_lasting and continues:
                self.check = "right" if verdict.problems - earlier else "missed"
            if self.check == "missed":
                return
        if any(problem.startswith("critical") for problem in verdicts[-1].problems):
            self.check = "false alarm"


@dataclass(frozen=True)
class Budget:
    """The limits of an event. No event may lose a write, or need its fault to be repaired."""

    text: str
    disturbed: float = math.inf
    # The second from which no request may be disturbed.
    until: float = math.inf
    interruptions: float = math.inf
    allows_slow_requests: bool = True
    allows_restarts: bool = True

    def is_met(self, outcome: Outcome) -> bool:
        return (
            not (outcome.lost_writes or outcome.needed_repair or outcome.defects)
            and len(outcome.disturbed) <= self.disturbed
            and all(second < self.until for second in outcome.disturbed)
            and outcome.interruptions <= self.interruptions
            # Only the application's own errors can come from a request that was using a database.
            and (self.interruptions == math.inf or outcome.errors.keys() <= {"status 500"})
            and (self.allows_slow_requests or outcome.longest_wait <= SLOW)
            and (self.allows_restarts or not outcome.restarts)
        )
