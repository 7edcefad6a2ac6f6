"""Planned operations on a database, which must stop no commits when they overlap with each other or with a fault."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

from campaign.assertions import RECOVERY_BOUND
from campaign.databases import COPIES, PSQL
from campaign.runbooks import REDUNDANCY_BOUND
from campaign.step import Step
from campaign.temporary import remove, require, services, write_file
from campaign.world import World, one_line
from cluster import service_file

# Seconds for which an operation is watched, so that a stop that it should not make has its effect.
WATCH_TIME = 12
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


def restart(step: Step) -> float:
    """The database gets a rolling restart."""
    world, name = step.world, step.database.name

    def is_restarted() -> bool:
        outdated = [each["outdated"] for each in services(world).get(name, {}).get("instances", [])]
        return bool(outdated) and not any(outdated) and not world.degraded(world.status())

    def finish() -> None:
        if not world.wait(is_restarted, REDUNDANCY_BOUND):
            world.story.violate("redundancy", f"the restart of {name} does not finish")

    world.operate("service", "restart", name, "--detach")
    step.round.finishers.append(finish)
    world.sleep(WATCH_TIME)
    _require_commits(step, "during its restart")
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


def _release_states(world: World) -> list[str]:
    output = world.query("-o", "json", "job", "history", "muster-release-site").stdout
    return [each["run"]["state"] for each in json.loads(output or "{}").get("history", []) if each["kind"] == "run"]


def reboot_during_release(step: Step) -> float:
    """The host of the primary reboots while a release command runs a statement, which must finish."""
    world, database = step.world, step.database
    target = f"host=127.0.0.1 port={database.published_port} user=app dbname=postgres"
    command = json.dumps([PSQL, "-Xw", target, "-c", f"SELECT pg_sleep({MIGRATION_TIME})"])
    text = service_file("site", mode="replicated").replace('name = "main"', f'name = "main"\nrelease = {command}')
    world.operate("service", "apply", "-f", write_file(world, "site.toml", text), "--detach")
    require(world, "outage", lambda: "running" in _release_states(world), "the release command has not started")

    machine = step.primary()
    step.tell(f"{machine.name} reboots")
    with ThreadPoolExecutor(1) as pool:
        reboot = pool.submit(machine.reboot, BOOT_TIME)
        while not reboot.done():
            world.sleep(0.5)
    step.tell(f"  {machine.name}: {one_line(reboot.result())}")

    if (states := _release_states(world)) != ["succeeded"]:
        world.story.violate("outage", f"after the reboot, the runs of the release command are {states}")
    step.round.finishers.append(lambda: remove(world, "site"))
    return 0
