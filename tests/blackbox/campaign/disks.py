"""Operations on the databases' disks, and copies of PostgreSQL's standbys."""

import json
import os
import shutil
import signal
import time
from pathlib import Path

from campaign.databases import Postgres
from campaign.machines import Machine
from campaign.runbooks import REDUNDANCY_BOUND
from campaign.step import Step
from cluster import run
from support import send_signal

# Seconds. A primary whose disk hangs is replaced after at most 40 s; the election and the clients need the rest.
HUNG_DISK_BOUND = 80
# Seconds until the WAL of a backup is archived, and until a restore begins.
BACKUP_BOUND = 60
# Seconds of writes between the steps of a rollback. Muster does not detect an image that is younger than 3 s.
IMAGE_AGE = 10
# Bytes, which are less than 5 % of a disk.
SPACE_LEFT = 200 << 20
FALLBACK = "pgBackRest was not used"


def frozen_primary_disk(step: Step) -> float:
    """The file system of the primary completes no writes."""
    machine = step.primary()
    freeze(step, machine, machine.disk)
    return step.random.choice([5, 20]) if step.round.is_pair else _require_new_primary(step)


def frozen_standby_disk(step: Step) -> float:
    """The file system of a standby completes no writes, for long enough that `check` must know."""
    machine = step.standby()
    freeze(step, machine, machine.disk)
    return 8 if step.round.is_pair else 50


def frozen_wal_disk(step: Step) -> float:
    """Only the WAL disk of the primary completes no writes."""
    machine = step.primary()
    freeze(step, machine, machine.wal_disk)
    step.world.sleep(2)
    return _require_new_primary(step)


def freeze(step: Step, machine: Machine, disk: Path) -> None:
    """Blocks all writes to a file system until the healing."""
    step.tell(f"the {disk.name} of {machine.name} is frozen")
    step.round.healing.callback(machine.thaw_disk)
    run("fsfreeze", "--freeze", disk)


def _require_new_primary(step: Step) -> float:
    since, writer = time.monotonic(), step.world.writers[step.database.name]
    if not step.world.wait(lambda: writer.last_success > since, HUNG_DISK_BOUND):
        step.world.story.violate("outage", f"{writer.name} has no new primary {HUNG_DISK_BOUND} s after its disk hung")
    return 0


def filling_disk(step: Step) -> float:
    """The file system of the primary has little space left, so a standby must take over before any write fails."""
    machine = step.primary()
    filler = machine.disk / "filler"
    step.tell(f"the disk of {machine.name} is nearly full")
    step.round.healing.callback(filler.unlink, missing_ok=True)
    run("fallocate", "--length", str(shutil.disk_usage(machine.disk).free - SPACE_LEFT), filler)

    def has_moved() -> bool:
        return step.primary() is not machine

    if not step.world.wait(has_moved, HUNG_DISK_BOUND):
        step.world.story.violate("outage", f"the primary of {step.database.name} stays on a nearly full disk")
    return 0


def missing_wal_disk(step: Step) -> float:
    """A host restarts without its WAL disk, and restarts with it at the healing."""
    machine = step.target()
    step.tell(f"{machine.name} restarts without its WAL disk")
    machine.kill()
    machine.has_wal_disk = False
    step.round.healing.callback(machine.kill)
    step.round.healing.callback(setattr, machine, "has_wal_disk", True)
    machine.start(wait=False)
    return 15


def restored_disks(step: Step) -> float:
    """The host of a standby starts from an older image of all its disks. Only the primary has its later writes."""
    world, machine, primary = step.world, step.standby(), step.primary()
    directories = [machine.disk, machine.wal_disk, machine.data_dir]
    images = [machine.dir / f"image-{number}" for number in range(len(directories))]
    step.tell(f"an image of {machine.name} is taken")
    with world.site.power_lock:
        send_signal(machine.namespace.pids(), signal.SIGSTOP)
        for directory, image in zip(directories, images, strict=True):
            run("cp", "-aT", directory, image)
        send_signal(machine.namespace.pids(), signal.SIGCONT)
    world.wait(lambda: not world.degraded(world.status()), REDUNDANCY_BOUND)
    # Without the other standbys, this one confirms the commits.
    others = [other for other in world.standbys(step.database.name) if other is not machine]
    world.sleep(IMAGE_AGE)
    for other in others:
        step.tell(f"{other.name} loses its power")
        other.kill()
    world.sleep(IMAGE_AGE)

    step.tell(f"{primary.name} loses its power, and {machine.name} is restored from its image")
    world.site.cut_power([primary, machine])
    for directory, image in zip(directories, images, strict=True):
        _return_to(image, directory)
    for survivor in (machine, *others):
        survivor.start(wait=False)
    return 20


def _return_to(image: Path, directory: Path) -> None:
    """Restores a directory in place, so that its files keep their inodes as they do in a disk image."""
    for path in sorted(directory.rglob("*"), reverse=True):
        if not os.path.lexists(image / path.relative_to(directory)):
            path.rmdir() if path.is_dir() and not path.is_symlink() else path.unlink()
    run("cp", "-aT", image, directory)
    shutil.rmtree(image)


def interrupted_copy(step: Step) -> float:
    """A standby is copied again, and its host or the primary's may lose its power meanwhile."""
    standby = step.standby()
    victim = step.random.choice([standby, standby, step.primary(), None])
    step.world.operate("service", "reinit", "postgres", "--node", standby.name, "--detach")
    return _interrupt(step, victim)


def copy_from_backup(step: Step) -> float:
    """The same, from a pgBackRest backup. Later rounds also use that backup, unless their history has left it."""
    world, standby = step.world, step.standby()
    victim = step.random.choice([standby, step.primary(), None, None])
    label = _take_backup(step)

    def count(text: str) -> int:
        return world.query("service", "logs", "postgres", "--tail", "10000").stdout.count(text)

    def verify_restore() -> None:
        if count(FALLBACK) > fallbacks:
            world.story.violate("redundancy", f"{standby.name} has copied the primary instead of backup {label}")
        world.story.counts["backups restored"] += 1

    log = world.site.run("service", "logs", "postgres", "--tail", "10000").stdout
    fallbacks = log.count(FALLBACK)
    world.operate("service", "reinit", "postgres", "--node", standby.name, "--detach")
    if not world.wait(lambda: count(f"restoring the pgBackRest backup {label}"), BACKUP_BOUND):
        world.story.violate("redundancy", f"{standby.name} does not restore backup {label}")
    if not victim:
        step.round.finishers.append(verify_restore)
    return _interrupt(step, victim)


def _interrupt(step: Step, victim: Machine | None) -> float:
    time.sleep(step.random.uniform(0.5, 4))
    if victim:
        step.tell(f"{victim.name} loses its power")
        victim.kill()
    return 3


def _take_backup(step: Step) -> str:
    """Replaces the contents of the repository with a backup of the primary, and returns its label."""
    database, primary = step.database, step.primary()
    assert isinstance(database, Postgres)
    shutil.rmtree(database.repository / "backup", ignore_errors=True)
    shutil.rmtree(database.repository / "archive", ignore_errors=True)
    enter = ["nsenter", f"--target={primary.agent_pid()}", "--mount", "--net", "runuser", "-u", "postgres", "--"]
    tool = [*enter, "pgbackrest", f"--config={database.backup_config}", "--stanza=db"]
    data = database.data(primary.name)
    path, socket = f"--pg1-path={data}", f"--pg1-socket-path={data}.muster"
    run(*tool, path, socket, "stanza-create")
    run(*tool, path, socket, "--no-archive-check", "--start-fast", "backup")
    (backup,) = json.loads(run(*tool, "--output=json", "info").stdout)[0]["backup"]
    # The service archives to a directory, so the repository gets the backup's WAL from there.
    first, last = backup["archive"]["start"], backup["archive"]["stop"]
    assert step.world.wait((database.archive / last).exists, BACKUP_BOUND), f"{last} is not archived"
    for segment in sorted(database.archive.glob("[0-9A-F]" * 24)):
        if first <= segment.name <= last:
            run(*tool, path, "archive-push", segment)
    step.tell(f"pgBackRest has taken backup {backup['label']} on {primary.name}")
    return str(backup["label"])
