"""Outages of the backup store, and the restore with which each cluster ends."""

import contextlib
import json
import time
from collections.abc import Callable
from datetime import datetime
from typing import Any

from campaign.assertions import RECOVERY_BOUND
from campaign.continuity import Survivors
from campaign.sessions import SessionError
from campaign.step import Step
from campaign.temporary import require
from campaign.world import World

# Seconds for the backups or the restores of all databases, including retries after the last fault.
JOB_BOUND = 300
# Seconds for which an outage without a second operation must have no effect.
OUTAGE_TIME = 40


def store_down(step: Step) -> float:
    """The store refuses connections."""
    assert step.world.store
    step.tell("the backup store is down")
    return _outage(step, step.world.store.stop, step.world.store.resume)


def store_hung(step: Step) -> float:
    """The store accepts connections, but does not respond."""
    assert step.world.store
    step.tell("the backup store hangs")
    return _outage(step, step.world.store.hang, step.world.store.resume)


def _outage(step: Step, begin: Callable[[], None], end: Callable[[], None]) -> float:
    """Interrupts a backup. The outage outlasts the healing, because no recovery may need the store."""
    world, survivors = step.world, Survivors(step.world, ["relay", "single"])
    if step.database.is_backed_up:
        world.operate("job", "run", f"muster-backup-{step.database.name}")
    time.sleep(step.random.uniform(0, 3))
    begin()
    step.round.finishers.append(end)
    _switch_wal(world)
    if step.round.is_pair:
        return 1
    step.round.keeps_slot = True
    world.sleep(OUTAGE_TIME)
    world.status()
    survivors.verify("an outage of the backup store")
    return 0


def _switch_wal(world: World) -> None:
    database, primary = world.databases["postgres"], world.primary("postgres")
    with (
        contextlib.suppress(SessionError),
        contextlib.closing(database.connect(primary.ip, database.port, admin=True)) as session,
    ):
        session.ask("SELECT pg_switch_wal()")


def _report(world: World, table: str) -> dict[str, Any]:
    """Returns the rows of a table of `backup status` by their services, or nothing without a quorum."""
    output = world.query("-o", "json", "backup", "status").stdout
    return {row["service"]: row for row in json.loads(output or "{}").get(table, [])}


def _recovery_point(row: Any) -> float:
    return datetime.fromisoformat(row["restorable"]["until"]).timestamp() if row["restorable"] else 0


def _await_rows(world: World, table: str, names: list[str], is_done: Callable[[Any], bool]) -> dict[str, Any]:
    rows: dict[str, Any] = {}

    def are_done() -> bool:
        rows.update(_report(world, table))
        return all([name in rows and is_done(rows[name]) for name in names])

    if not world.wait(are_done, JOB_BOUND):
        world.story.violate("backup", f"after {JOB_BOUND} s, 'backup status' has these {table}: {rows}")
    world.story.raise_failure()
    return rows


def restore_all(world: World) -> None:
    """Asserts that the store has every write up to the reported recovery points. The clients stay stopped."""
    assert world.store
    names, since = [name for name, database in world.databases.items() if database.is_backed_up], time.time()

    def is_recent(row: Any) -> bool:
        if _recovery_point(row) >= since:
            return bool(row["condition"] == "ok")
        # PostgreSQL gets no new base backup, so that its restore replays the WAL of the rounds.
        if row["service"] == "postgres":
            _switch_wal(world)
        else:
            world.query("job", "run", f"muster-backup-{row['service']}")
        world.sleep(1)
        return False

    _await_rows(world, "services", names, is_recent)
    # A primary that stops, or runs during its restore, would archive further WAL and so hide a wrong report.
    world.store.stop()
    rows = _await_rows(world, "services", names, lambda row: True)
    world.close()
    assert world.operate("service", "stop", *names, timeout=RECOVERY_BOUND), "the databases cannot be stopped"
    world.store.resume()
    for name in names:
        if not world.operate("service", "restore", name, "--detach"):
            world.story.violate("backup", f"the restore of {name} is refused")
    restores = _await_rows(world, "restores", names, lambda row: row["stage"] in ("restored", "failed"))
    world.operate("service", "start", *names, "--detach")
    for name in names:
        if restores[name]["stage"] != "restored":
            world.story.violate("backup", f"the restore of {name} has failed: {restores[name]['progress']}")
        _verify(world, name, _recovery_point(rows[name]))


def _verify(world: World, name: str, point: float) -> None:
    writer = world.writers[name]
    require(world, "backup", lambda: writer.verify(point), f"{name} cannot be read after its restore")
    world.story.tell(
        f"the restored {name} has all {len(writer.acknowledged_by(point))} writes up to its recovery point"
    )
    world.story.counts["databases restored"] += 1
