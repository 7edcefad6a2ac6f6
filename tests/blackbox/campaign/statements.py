"""Operations of database administrators and applications. Each returns the seconds for which its effect should last.

Statements whose effects docs/reference/drivers declares unprotected are left out.
"""

import contextlib
import threading
import time

from campaign.assertions import RECOVERY_BOUND
from campaign.databases import CONNECTION_LIMIT
from campaign.machines import Machine
from campaign.sessions import SessionError
from campaign.step import Step

# Seconds that Muster gets to notice the effect of a statement before `check` is asked.
NOTICE_TIME = 12
# Seconds for which a connection limit stays reached. The writer loses its place within about 10 s, and must then fail
# for longer than `check` may stay silent.
FULL_TIME = 55

_MARIADB = [
    "FLUSH TABLES",
    "FLUSH STATUS",
    "FLUSH LOGS",
    "FLUSH PRIVILEGES",
    "ANALYZE TABLE ledger",
    "CHECK TABLE ledger",
]
_REDIS = ["BGREWRITEAOF", "BGSAVE SCHEDULE", "SAVE", "MEMORY PURGE", "SCRIPT FLUSH", "CLIENT KILL TYPE normal"]
ON_PRIMARY = {
    "postgres": [
        "CHECKPOINT",
        "VACUUM (FREEZE, ANALYZE)",
        "VACUUM FULL ledger",
        "REINDEX TABLE ledger",
        "SELECT pg_switch_wal()",
        "SELECT pg_reload_conf()",
        "SELECT pg_terminate_backend(pid) FROM pg_stat_replication",
    ],
    "mariadb": [*_MARIADB, "OPTIMIZE TABLE ledger", "LOCK TABLES ledger WRITE; DO SLEEP(3); UNLOCK TABLES"],
    "redis": [*_REDIS, "CLIENT KILL TYPE replica", "CLIENT PAUSE 2000 WRITE"],
}
ON_STANDBY = {
    "postgres": [
        "CHECKPOINT",
        "SELECT pg_reload_conf()",
        "SELECT pg_terminate_backend(pid) FROM pg_stat_wal_receiver",
        "SELECT pg_wal_replay_pause(); SELECT pg_sleep(2); SELECT pg_wal_replay_resume()",
    ],
    "mariadb": _MARIADB,
    "redis": [*_REDIS, "CLIENT KILL TYPE master"],
}
_BATCH = (
    "DO $$ BEGIN FOR i IN 1..100 LOOP BEGIN INSERT INTO batch VALUES (i); "
    "EXCEPTION WHEN unique_violation THEN NULL; END; END LOOP; END $$"
)


def _run(step: Step, machine: Machine, *statements: str, keep_open: bool = False) -> None:
    """Runs statements as the administrator. They may fail."""
    try:
        session = step.connect(machine, admin=True)
        session.ask(*statements, timeout=15)
        outcome = "done"
        if not keep_open:
            session.close()
    except SessionError as error:
        outcome = str(error)
    step.tell(f"{step.database.name} on {machine.name}: {'; '.join(statements)}: {outcome}")


def maintain_primary(step: Step) -> float:
    """Routine statements run on the primary."""
    machine = step.primary()
    for statement in step.random.sample(ON_PRIMARY[step.database.name], 4):
        _run(step, machine, statement)
    return 0 if step.round.is_pair else NOTICE_TIME


def maintain_standby(step: Step) -> float:
    """Routine statements run on a standby."""
    machine = step.standby()
    for statement in step.random.sample(ON_STANDBY[step.database.name], 4):
        _run(step, machine, statement)
    return 2 if step.round.is_pair else NOTICE_TIME


def promote_by_hand(step: Step) -> float:
    """A standby of PostgreSQL is promoted without Muster."""
    _run(step, step.standby(), "SELECT pg_promote()")
    return step.random.choice([0, 1, 3]) if step.round.is_pair else NOTICE_TIME


def lock_standby(step: Step) -> float:
    """A backup or a report holds a lock on a standby."""
    locks = {
        "postgres": [["BEGIN ISOLATION LEVEL REPEATABLE READ", "LOCK TABLE ledger IN ACCESS SHARE MODE"]],
        "mariadb": [["LOCK TABLES ledger READ"], ["FLUSH TABLES WITH READ LOCK"]],
    }
    _run(step, step.standby(), *step.random.choice(locks[step.database.name]), keep_open=True)
    return 3 if step.round.is_pair else 2 * NOTICE_TIME


def abandon_slot(step: Step) -> float:
    """A replication slot without a consumer is left on the primary during a switchover."""
    machine = step.primary()
    _run(step, machine, "SELECT pg_create_physical_replication_slot('abandoned', true)", "SELECT pg_switch_wal()")
    drop = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = 'abandoned'"
    step.round.healing.callback(_run, step, machine, drop)
    step.world.operate("service", "switchover", step.database.name)
    return NOTICE_TIME


def open_batch(step: Step) -> float:
    """A transaction with 100 subtransactions stays open across a checkpoint on every instance."""
    machine = step.primary()
    _run(step, machine, "BEGIN", _BATCH, keep_open=True)
    _run(step, machine, "CHECKPOINT")
    step.world.sleep(1)
    for standby in step.world.standbys(step.database.name):
        _run(step, standby, "CHECKPOINT")
    return 1


def fill_connections(step: Step) -> float:
    """Idle clients take every connection of the primary that becomes free. The server must not be restarted."""
    world, name, machine = step.world, step.database.name, step.primary()
    step.tell(f"idle clients take all connections of {name} on {machine.name}")
    timeline = world.replication(world.status(), name).get("timeline")
    stop = threading.Event()

    def fill() -> None:
        with contextlib.ExitStack() as sessions:
            while not stop.is_set():
                try:
                    with contextlib.ExitStack() as attempt:
                        session = step.database.connect(machine.ip, step.database.port)
                        attempt.callback(session.close)
                        session.ask("PING" if name == "redis" else "SELECT 1")
                        sessions.push(attempt.pop_all())
                except SessionError:
                    stop.wait(0.3)

    thread = threading.Thread(target=fill)
    thread.start()
    step.round.healing.callback(thread.join)
    step.round.healing.callback(stop.set)
    if step.round.is_pair:
        return 8
    world.sleep(FULL_TIME)
    if world.replication(world.status(), name).get("timeline", timeline) != timeline:
        world.story.violate("outage", f"the primary of {name} was replaced while it was at its connection limit")
    return 0


def fill_with_waiting_commits(step: Step) -> float:
    """The standbys cannot connect for a while, and commits that wait for them take every connection."""
    world, database, primary = step.world, step.database, step.primary()
    step.tell(f"the standbys of {database.name} cannot connect, and commits fill {primary.name}")
    standbys = world.standbys(database.name)
    with contextlib.ExitStack() as blocks:
        for standby in standbys:
            blocks.enter_context(standby.refused(database.port))
        world.sleep(2)
        for _ in range(CONNECTION_LIMIT + 2):
            with contextlib.suppress(SessionError):
                # The writer's numbers are positive.
                step.connect(primary).submit(database.insert(-step.random.getrandbits(62)))
        world.sleep(6)
        if database.name == "postgres" and not step.round.is_pair:
            for standby in standbys:
                world.operate("service", "reinit", database.name, "--node", standby.name, "--detach")
    step.tell("the standbys can connect again")
    if step.round.is_pair:
        return 5
    since, writer = time.monotonic(), world.writers[database.name]
    if not world.wait(lambda: writer.last_success > since, RECOVERY_BOUND):
        world.story.violate("outage", f"{writer.name} fails although its standbys can connect ({writer.error})")
    return 0
