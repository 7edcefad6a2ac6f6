"""The recording client of a database."""

import contextlib
import itertools
import math
import time

from campaign.databases import Database
from campaign.sessions import Session, SessionError
from campaign.story import Story

# Seconds between two writes, and after a failure.
WRITE_INTERVAL = 0.2
RETRY_INTERVAL = 1.0
# A connection is replaced after so many writes, so that DNS, the load balancer and the connection limit matter.
WRITES_PER_CONNECTION = 25


class Writer:
    """Stores rising numbers, and records the ones that were acknowledged."""

    def __init__(self, database: Database, story: Story) -> None:
        self.name = database.name
        # Monotonic times: the start of the latest acknowledged write, and of each attempt that has failed since.
        self.last_success = time.monotonic()
        self.failures: list[float] = []
        self.failure_count = 0
        self.error = ""
        self.acknowledged: list[int] = []
        # The number of the latest attempt, and the one at which a loss was last admitted.
        self.attempted = self.admitted = 0
        # Cleared while the driver's manual page gives no guarantee. Such writes are not recorded.
        self.is_protected = True
        # The wall-clock time of each acknowledgement.
        self._times: dict[int, float] = {}
        self._database = database
        self._story = story
        self._entries = itertools.cycle(database.site.nodes)
        self._session: Session | None = None
        self._writes = 0
        self._may_lose_up_to = 0

    def step(self) -> float:
        """Attempts one write, and returns the seconds until the next."""
        self.attempted += 1
        number, started, was_protected = self.attempted, time.monotonic(), self.is_protected
        try:
            self._session = self._session or self._database.connect_through(next(self._entries))
            self._database.write(self._session, number)
        except SessionError as error:
            if not self.failures:
                self._story.tell(f"the client of {self.name} fails: {error}")
            self.error = str(error)
            self.failures.append(started)
            self.failure_count += 1
            self.close()
            return RETRY_INTERVAL
        if was_protected and self.is_protected:
            self._times[number] = time.time()
            self.acknowledged.append(number)
        if self.failures:
            gap = time.monotonic() - self.last_success
            self._story.tell(f"the client of {self.name} writes again after {gap:.0f} s, from number {number}")
        self.last_success, self.failures = started, []
        self._writes += 1
        if self._writes % WRITES_PER_CONNECTION == 0:
            self.close()
        return WRITE_INTERVAL

    def close(self) -> None:
        """Closes the connection."""
        if self._session:
            self._session.close()
            self._session = None

    def admit_loss(self) -> None:
        """Allows the next `verify` to miss the end of the writes so far: the recovery point of `--accept-loss`."""
        self._may_lose_up_to = max(self.acknowledged, default=0)
        self.admitted = self.attempted

    def acknowledged_by(self, until: float) -> list[int]:
        """Returns the numbers that were acknowledged up to a wall-clock time."""
        return [number for number in list(self.acknowledged) if self._times[number] <= until]

    def verify(self, until: float = math.inf) -> bool:
        """Compares the primary's data with the acknowledged writes. Returns false if the data cannot be read."""
        expected = self.acknowledged_by(until)
        for entry in self._database.site.nodes:
            if entry.is_on and not entry.is_cut:
                with (
                    contextlib.suppress(SessionError),
                    contextlib.closing(self._database.connect_through(entry)) as link,
                ):
                    self.compare(expected, self._database.read(link))
                    return True
        return False

    def compare(self, expected: list[int], stored: set[int]) -> None:
        """Reports the expected numbers that are not stored, and forgets them."""
        missing = [number for number in expected if number not in stored]
        survived = max((number for number in stored if number <= self._may_lose_up_to), default=0)
        if lost := [number for number in missing if not survived < number <= self._may_lose_up_to]:
            numbers = f"numbers {lost[0]} to {lost[-1]}"
            self._story.violate(
                "loss", f"{self.name} lacks {len(lost)} of {len(expected)} acknowledged writes: {numbers}"
            )
        elif missing:
            self._story.tell(f"{self.name} has given up its last {len(missing)} writes, as the runbook admits")
        for number in missing:
            self.acknowledged.remove(number)
        self._may_lose_up_to = 0
