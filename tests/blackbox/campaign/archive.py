"""Changes of PostgreSQL's primary while the WAL archive does not respond."""

import contextlib
import re
import time

from campaign.assertions import RECOVERY_BOUND
from campaign.databases import Postgres
from campaign.machines import Machine
from campaign.step import Step

# Seconds until the client writes again. After a crash, it may first use up its timeouts on the lost host.
SWITCHOVER_BOUND = 15
FAILOVER_BOUND = 30


def switchover_with_hung_archive(step: Step) -> float:
    """The primary's role passes to a standby."""
    primary, standby = step.primary(), step.standby()
    _hang_archive(step, primary)
    step.world.operate("service", "switchover", step.database.name, "--to", standby.name, "--detach")
    return _require_successor(step, primary, SWITCHOVER_BOUND)


def crash_with_hung_archive(step: Step) -> float:
    """The primary's host loses its power."""
    primary = step.primary()
    _hang_archive(step, primary)
    step.tell(f"{primary.name} loses its power")
    primary.kill()
    if step.world.store:
        step.round.afterwards.append(["backup", "dismiss-gap", step.database.name])
    return _require_successor(step, primary, FAILOVER_BOUND)


def _hang_archive(step: Step, primary: Machine) -> None:
    """Makes both commands hang until the healing, and waits until the primary's archiver is affected."""
    database = step.database
    assert isinstance(database, Postgres)
    step.tell("the WAL archive hangs")
    step.round.keeps_slot = True
    database.hung_segments.write_text("")
    database.hang_marker.touch()
    step.round.healing.callback(database.hang_marker.unlink)
    with contextlib.closing(database.connect(primary.ip, database.port, admin=True)) as session:
        # PostgreSQL does not switch from an empty segment.
        session.ask("SELECT pg_create_restore_point('campaign')", "SELECT pg_switch_wal()")
    # The probes ask for history files, which have shorter names.
    is_affected = step.world.wait(lambda: re.search("[0-9A-F]{24}", database.hung_segments.read_text()), RECOVERY_BOUND)
    assert is_affected, "no command has used the archive"


def _require_successor(step: Step, old: Machine, bound: float) -> float:
    world, writer, started = step.world, step.world.writers[step.database.name], time.monotonic()
    is_replaced = world.wait(lambda: step.primary() is not old, bound)
    since = time.monotonic()
    if not (is_replaced and world.wait(lambda: writer.last_success > since, started + bound - since)):
        world.story.violate("archive", f"no successor of {old.name} has committed within {bound} s ({writer.error})")
    return 0
