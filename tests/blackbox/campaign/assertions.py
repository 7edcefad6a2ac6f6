"""The assertions about availability and `check`. Those about data are in `writer` and `holders`."""

import time

from campaign.holders import JOB_PERIOD
from campaign.machines import Machine
from campaign.world import World, one_line
from campaign.writer import Writer

# Seconds within which everything must serve again.
RECOVERY_BOUND = 60
# Seconds after which a fault has had its effect: the lease and the instances' reports last three seconds.
EFFECT_DELAY = 4
# `check` must fail when a client has been failing for 30 s. The rest allows for the job's period and the polling.
SILENCE_BOUND = 30 + JOB_PERIOD
# A client needs time to notice a recovery, so `check` is wrong only if it has passed for so many seconds, in which so
# many new attempts have failed.
CONFIRMATION_TIME = 10
CONFIRMATION_ATTEMPTS = 2
# Seconds. `check` needs many round trips, which may cross a slow link.
CHECK_TIMEOUT = 20


class CheckMonitor:
    """Asserts that `check` fails while a client fails. It runs the command only during an outage."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._passing_since: float | None = None

    def step(self) -> None:
        """Takes one sample."""
        world, asked = self._world, time.monotonic()
        is_due = world.failing(asked - SILENCE_BOUND + CONFIRMATION_TIME)
        if not is_due or world.query("check", timeout=CHECK_TIMEOUT).returncode != 0:
            self._passing_since = None
            return
        since = self._passing_since = self._passing_since or time.monotonic()
        for client in world.clients:
            outage = asked - client.last_success
            is_confirmed = asked - since >= CONFIRMATION_TIME and (
                not isinstance(client, Writer) or sum(at > since for at in client.failures) >= CONFIRMATION_ATTEMPTS
            )
            if outage >= SILENCE_BOUND and is_confirmed:
                text = f"check passes although {client.name} has been failing for {outage:.0f} s ({client.error})"
                world.story.violate("silent", text)
                self._passing_since = None


def verify_data(world: World) -> None:
    """Asserts that every database has its acknowledged writes."""
    for writer in world.writers.values():
        if not world.wait(writer.verify, RECOVERY_BOUND):
            world.story.violate("outage", f"{writer.name} cannot be read")
    world.story.raise_failure()


def lose_host_if_check_passes(world: World, victim: Machine) -> bool:
    """Asserts that a passing `check` means that a host can fail. Tells whether the host was switched off."""
    check = world.query("check", timeout=CHECK_TIMEOUT)
    if check.returncode != 0:
        world.story.tell(f"check exits with {check.returncode}: {one_line(check.stdout + check.stderr)}")
        world.story.counts["host losses skipped because check failed"] += 1
        return False
    world.story.tell(f"check passes; {victim.name} loses its power")
    world.story.counts["host losses after check passed"] += 1
    victim.kill()
    since = time.monotonic() + EFFECT_DELAY
    if not world.wait(lambda: not world.failing(since), RECOVERY_BOUND):
        failing = ", ".join(world.failing(since))
        world.story.violate(
            "failover", f"check passed, but {RECOVERY_BOUND} s after the loss of {victim.name}: {failing}"
        )
    world.story.raise_failure()
    return True
