"""A client whose machine is lost during a transaction."""

import contextlib
import time

from campaign.sessions import SessionError
from campaign.step import Step
from hosts import CLIENT_NUMBER, Namespace

LINK = "lost-client"
# Seconds. The sessions of a lost client end within 30 s; the rest allows for the kernel's coarse timers.
LOCK_BOUND = 40


def lose_client_with_locks(step: Step) -> float:
    """A client locks one row at the server's port, and another through a published port. Its link then fails."""
    world, database, healing, primary = step.world, step.database, step.round.healing, step.primary()
    source = healing.enter_context(contextlib.closing(Namespace()))
    world.site.attach(source, LINK, CLIENT_NUMBER + 1)
    healing.callback(world.site.switch.ip, f"link delete {LINK}")
    world.site.switch.ip(f"link set {LINK} up")
    entries = {"the server's port": (primary.ip, database.port)}
    if database.published_port:
        entries["the published port"] = (step.standby().ip, database.published_port)

    # This client is as idle as the lost one, and must keep its session.
    successor, idle = step.connect(primary), step.connect(primary)
    idle.ask("BEGIN")
    rows = successor.ask(f"SELECT id FROM ledger ORDER BY id LIMIT {len(entries)}")
    for row, (address, port) in zip(rows, entries.values(), strict=True):
        session = healing.enter_context(contextlib.closing(database.connect(address, port, source=source)))
        assert session.ask("BEGIN", _lock(row)) == [row], f"row {row} is not locked"
    # The client acknowledges the reply, so that the server has nothing to retransmit.
    world.sleep(1)
    step.tell(f"a client that has locked rows of {database.name} is lost")
    world.site.switch.ip(f"link set {LINK} down")
    lost = time.monotonic()

    for row, entry in zip(rows, entries, strict=True):
        try:
            successor.ask(_lock(row), timeout=max(1, round(lost + LOCK_BOUND - time.monotonic())))
        except SessionError as error:
            world.story.violate("lock", f"{database.name} keeps the lock of a lost client of {entry}: {error}")
            return 0
        step.tell(f"the row that was locked through {entry} is free after {time.monotonic() - lost:.0f} s")
    try:
        idle.ask("COMMIT")
    except SessionError as error:
        world.story.violate("lock", f"{database.name} has ended the session of a reachable client: {error}")
    return 0


def _lock(row: str) -> str:
    return f"SELECT id FROM ledger WHERE id = {row} FOR UPDATE"
