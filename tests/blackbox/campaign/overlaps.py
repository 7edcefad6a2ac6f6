"""Planned operations on a database, which must stop no commits when they overlap with each other or with a fault."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from campaign.assertions import RECOVERY_BOUND, verify_data
from campaign.databases import COPIES, PSQL
from campaign.runbooks import REDUNDANCY_BOUND
from campaign.step import Step
from campaign.temporary import remove, require, services, write_file
from campaign.world import World, one_line
from cluster import service_file

# Seconds for which an operation is watched, so that a stop that it should not make has its effect.
WATCH_TIME = 12
# Seconds within which a restore has prepared its data.
RESTORE_TIME = 20
# Seconds for which the statement of a release command runs.
MIGRATION_TIME = 10
BOOT_TIME = 5


def _require_commits(step: Step, cause: str) -> None:
    """Asserts that the database accepts writes before anything is healed."""
    writer, since = step.world.writers[step.database.name], time.monotonic()
    require(step.world, "outage", lambda: writer.last_success > since, f"{writer.name} fails {cause}")


def drain_standby(step: Step) -> float:
    """The host of a standby is drained, and stays up."""
    name = step.standby().name
    step.world.operate("drain", name, timeout=RECOVERY_BOUND)
    step.round.afterwards.append(["undrain", name])
    return 1


def crash_primary(step: Step) -> float:
    """The host of the primary loses its power, and the other copies must take over."""
    machine = step.primary()
    step.tell(f"{machine.name} loses its power")
    machine.kill()
    _require_commits(step, "although two hosts have its data")
    return 0


def _await_rollout(step: Step) -> None:
    world, name = step.world, step.database.name

    def is_done() -> bool:
        outdated = [each["outdated"] for each in services(world).get(name, {}).get("instances", [])]
        return bool(outdated) and not any(outdated) and not world.degraded(world.status())

    if not world.wait(is_done, REDUNDANCY_BOUND):
        world.story.violate("redundancy", f"the rollout of {name} does not finish")


def restart(step: Step) -> float:
    """The database gets a rolling restart."""
    step.world.operate("service", "restart", step.database.name, "--detach")
    step.round.finishers.append(lambda: _await_rollout(step))
    step.world.sleep(WATCH_TIME)
    _require_commits(step, "during its restart")
    return 0


def update_badly(step: Step) -> float:
    """PostgreSQL is updated to a version that does not start. The healing applies the previous file."""
    world = step.world
    next_service = '[[service]]\nname = "mariadb"\n'
    broken_task = '[[service.task]]\nname = "broken"\nexec.command = ["/bin/false"]\n'
    text = world.service_file.read_text().replace(next_service, broken_task + next_service)
    world.operate("service", "apply", "-f", write_file(world, "broken.toml", text), "--detach")
    step.round.afterwards.append(["service", "apply", "-f", str(world.service_file), "--detach"])
    step.round.finishers.append(lambda: _await_rollout(step))
    world.sleep(WATCH_TIME)
    _require_commits(step, "during a bad update")
    return 0


def reinit(step: Step) -> float:
    """A streaming standby gets a new copy. That must be refused if it is the last one."""
    world, name = step.world, step.database.name
    instances = world.replication(world.status(), name).get("instances", [])
    streaming = [each["node"] for each in instances if each["state"] == "streaming" and each["in_sync"]]
    is_accepted = bool(streaming) and world.operate("service", "reinit", name, "--node", streaming[0], "--detach")
    if is_accepted and len(streaming) == 1:
        world.story.violate("outage", f"the last standby of {name} that confirms commits is copied again")
    return 2


def grow(step: Step) -> float:
    """The database is scaled to one instance, and back. Its commits must wait for a standby again."""
    world, name = step.world, step.database.name

    def instances() -> int:
        return len(world.replication(world.status(), name).get("instances", []))

    world.operate("service", "scale", name, "1", "--detach")
    require(world, "redundancy", lambda: instances() == 1, f"{name} still has standbys")
    world.operate("service", "scale", name, str(COPIES), "--detach")
    if not world.wait(lambda: not world.degraded(world.status()), REDUNDANCY_BOUND):
        world.story.violate("redundancy", f"after growing: {'; '.join(world.degraded(world.status()))}")
    # An earlier backup lacks the new member numbers.
    assert world.wait(world.save_backup, RECOVERY_BOUND), "no backup can be saved"
    return 0


def refuse_restore(step: Step) -> float:
    """A restore is requested beside a host in maintenance. It must be refused, and the database must keep serving."""
    world, name = step.world, step.database.name
    host = step.standby().name
    world.operate("node", "maintenance", "on", host)
    step.round.afterwards.append(["node", "maintenance", "off", host])
    if step.database.is_backed_up and world.operate("service", "restore", name, "--detach"):
        world.story.violate("outage", f"a restore of {name} has begun, although it cannot stop a standby")
    _require_commits(step, "after a refused restore")
    return 0


def _backup_row(step: Step, table: str) -> dict[str, Any]:
    rows = json.loads(step.world.query("-o", "json", "backup", "status").stdout or "{}").get(table, [])
    return next((row for row in rows if row["service"] == step.database.name), {})


def restore_service(step: Step) -> float:
    """The database is restored to its latest data, which discards the writes between the request and the switch."""
    world, name = step.world, step.database.name
    if not step.database.is_backed_up:
        return 0

    def await_backup() -> None:
        if not world.wait(lambda: _backup_row(step, "services").get("condition") == "ok", REDUNDANCY_BOUND):
            world.story.violate("backup", f"{name} has no tested backup: {_backup_row(step, 'services')}")

    def is_restored() -> bool:
        return _backup_row(step, "restores").get("stage") == "restored" and not world.degraded(world.status())

    def finish() -> None:
        if not world.wait(is_restored, REDUNDANCY_BOUND):
            world.story.violate("backup", f"the restore of {name} does not end: {_backup_row(step, 'restores')}")
        verify_data(world)
        world.operate("service", "restore", name, "--finish")
        await_backup()
        assert world.wait(world.save_backup, RECOVERY_BOUND), "no backup can be saved"

    await_backup()
    world.writers[name].is_protected = False
    if not world.operate("service", "restore", name, "--detach"):
        world.story.violate("backup", f"the restore of {name} is refused")
    step.round.finishers.append(finish)
    return step.random.choice([0, 1])


def drain_primary(step: Step) -> float:
    """The host of the primary is drained, and the database must keep serving."""
    name = step.primary().name
    step.world.operate("drain", name, "--detach")
    step.round.afterwards.append(["undrain", name])
    step.world.sleep(RESTORE_TIME)
    _require_commits(step, "beside a drained host")
    return 0


def stop_standby_agent(step: Step) -> float:
    """The agent of a standby's host stops, and the database must keep serving."""
    machine = step.standby()
    step.tell(f"the agent of {machine.name} stops")
    machine.stop_agent()
    step.world.sleep(RESTORE_TIME)
    step.round.healing.callback(machine.start, wait=False)
    _require_commits(step, "beside a stopped agent")
    return 0


def _release_runs(world: World) -> list[dict[str, Any]]:
    output = world.query("-o", "json", "job", "history", "muster-release-site").stdout
    return [each["run"] for each in json.loads(output or "{}").get("history", []) if each["kind"] == "run"]


def _release_states(world: World) -> list[str]:
    return [run["state"] for run in _release_runs(world)]


def _start_release(step: Step) -> None:
    """Deploys a service whose release command fails if the database still has the session of an earlier run."""
    world = step.world
    target = f"host=127.0.0.1 port={step.database.published_port} user=app dbname=postgres"
    statement = f"SELECT 1 / pg_try_advisory_lock(7)::int, pg_sleep({MIGRATION_TIME})"
    command = json.dumps([PSQL, "-Xw", target, "-c", statement])
    text = service_file("site", mode="replicated", extra='placement.after = ["postgres"]')
    text = text.replace('name = "main"', f'name = "main"\nrelease = {command}')
    world.operate("service", "apply", "-f", write_file(world, "site.toml", text), "--detach")
    require(world, "outage", lambda: "running" in _release_states(world), "the release command has not started")
    step.round.finishers.append(lambda: remove(world, "site"))


def crash_during_release(step: Step) -> float:
    """The host of a release command loses its power, and the operator repeats the command as soon as possible."""
    world = step.world
    _start_release(step)
    world.sleep(1)
    machine = world.site.node(_release_runs(world)[0]["attempts"][0]["node"])
    step.tell(f"{machine.name} loses its power")
    machine.kill()

    if world.wait(lambda: _release_states(world) == ["lost"], REDUNDANCY_BOUND):
        world.operate("service", "rollout", "resume", "site", "--detach")
    if not world.wait(lambda: _release_states(world) == ["lost", "succeeded"], REDUNDANCY_BOUND):
        world.story.violate("overlap", f"the runs of the release command are {_release_states(world)}")
    return 0


def reboot_during_release(step: Step) -> float:
    """The host of the primary reboots while a release command runs a statement, which must finish."""
    world = step.world
    _start_release(step)

    machine = step.primary()
    step.tell(f"{machine.name} reboots")
    with ThreadPoolExecutor(1) as pool:
        reboot = pool.submit(machine.reboot, BOOT_TIME)
        while not reboot.done():
            world.sleep(0.5)
    step.tell(f"  {machine.name}: {one_line(reboot.result())}")

    if (states := _release_states(world)) != ["succeeded"]:
        world.story.violate("outage", f"after the reboot, the runs of the release command are {states}")
    return 0
