"""The events and their budgets."""

import contextlib
import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Literal

from cluster import run
from support import send_signal, wait_for
from website.deployment import APPLICATION
from website.monitor import server_processes
from website.outcome import Budget
from website.servers import Server
from website.trial import Trial

# Seconds: the lease of the profile `cloud`, and the budgets for a bad instance, a link, a full disk and a stalled one.
LEASE = 3
INSTANCE_BUDGET = 10
LINK_BUDGET = 30
FULL_DISK_BUDGET = 10
STALLED_DISK_BUDGET = 20
# Seconds after which a disk is repaired. A late failover must still be measured.
DISK_FAULT = 50
# Seconds after which the fault of a host is repaired, and by which any other fault may outlast its budget.
HOST_FAULT = 25
OVERTIME = 5
# Seconds between the returns of two hosts from a blackout.
STAGGER = 2

# The site without or with PgBouncer, or on the previous release.
Setting = Literal["direct", "pooled", "previous"]


@dataclass(frozen=True)
class Event:
    name: str
    run: Callable[[Trial], None]
    budget: Budget
    setting: Setting = "direct"
    # Whether it needs a new cluster. A primary does not step down for its disk soon after another instance has failed.
    is_first: bool = False


def rolling_update(trial: Trial) -> None:
    trial.site.copy_release()
    with trial.measured():
        trial.site.apply(*APPLICATION)


def migration(trial: Trial) -> None:
    """The new release needs a new column for every page view. The old one works with both schemas."""
    trial.site.copy_release()
    models, header = trial.site.release / "models.py", "class ContactPage(AbstractForm):\n"
    models.write_text(models.read_text().replace(header, f"{header}    intro = models.TextField(null=True)\n"))
    trial.site.make_migrations()
    with trial.measured():
        trial.site.deploy()
    trial.site.sql("SELECT intro FROM blog_contactpage")


def password_rotation(trial: Trial) -> None:
    with trial.measured():
        if not trial.site.rotate_password():
            trial.outcome.defects.append("the command failed")


def upgrade(trial: Trial) -> None:
    with trial.measured():
        trial.servers.upgrade(trial.version)


def switchover(trial: Trial) -> None:
    with trial.measured():
        trial.site.operate("switchover", "db")


def drain(trial: Trial) -> None:
    with trial.measured():
        trial.site.operate("drain", trial.target.name)
        trial.site.operate("undrain", trial.target.name)


def reboot(trial: Trial) -> None:
    with trial.measured():
        trial.target.reboot_and_log()


def reboot_all(trial: Trial) -> None:
    with trial.measured(), ThreadPoolExecutor() as threads:
        list(threads.map(Server.reboot_and_log, trial.servers.nodes))


def host_fault(kind: str, is_archive_silent: bool, trial: Trial) -> None:
    with trial.measured(), contextlib.ExitStack() as repairs:
        if is_archive_silent:
            repairs.enter_context(trial.servers.silent_archive())
        if kind == "crash":
            trial.target.kill()
            repairs.callback(trial.target.start, wait=False)
        elif kind == "isolation":
            trial.target.cut()
            repairs.callback(trial.target.heal)
        else:
            repairs.enter_context(trial.target.separated_from(trial.sibling, trial.spare))
        trial.hold(HOST_FAULT)


def blackout(seconds: int, trial: Trial) -> None:
    """All links lose their carrier. The host of the primaries returns last."""
    with trial.measured():
        for server in trial.servers.nodes:
            server.cut()
        for server, pause in ((trial.spare, seconds), (trial.sibling, STAGGER), (trial.target, STAGGER)):
            time.sleep(pause)
            server.heal()


def slow_requests(trial: Trial) -> None:
    """Six reports of 6 s occupy all workers of gunicorn."""
    with trial.measured(), ThreadPoolExecutor(6) as threads:
        if any(list(threads.map(lambda _: trial.visitors.fetch("/report/", b"ok"), range(6)))):
            trial.outcome.defects.append("a slow request failed")


def bad_release(trial: Trial) -> None:
    """The release passes its health check, but its templates have a syntax error."""
    site, good = trial.site, trial.site.release
    site.copy_release()
    for template in site.release.glob("templates/blog/*"):
        template.write_text("{% if %}")
    with trial.measured():
        cursor = trial.servers.ctl_lines("events", "--limit", "1")[-1]["cursor"]
        site.apply("web", check=False)
        kinds = {event["kind"] for event in trial.servers.ctl_lines("events", "--after", cursor)}
        if not kinds & {"RolloutPaused", "ServiceRolledBack"}:
            trial.outcome.defects.append("the update did not stop")
        trial.hold(INSTANCE_BUDGET)
        site.release = good
        site.apply("web")


def failing_instance(trial: Trial) -> None:
    """One instance cannot read its cache, which its health check does not use."""
    with trial.measured():
        trial.sibling.page_cache.chmod(0)
        trial.hold(INSTANCE_BUDGET + OVERTIME)
        trial.sibling.page_cache.chmod(0o755)


def hung_instance(trial: Trial) -> None:
    pids = [pid for pid, service in server_processes(trial.sibling).items() if service == "web"]
    assert pids, f"gunicorn does not run on {trial.sibling.name}"
    with trial.measured():
        send_signal(pids, signal.SIGSTOP)
        trial.hold(INSTANCE_BUDGET + OVERTIME)
        send_signal(pids, signal.SIGCONT)


def broken_link(trial: Trial) -> None:
    """One web instance cannot reach the primaries. Visitors arrive at the third host, which reaches both."""
    trial.site.move_address(trial.spare)
    with trial.measured(), trial.target.separated_from(trial.sibling):
        trial.hold(LINK_BUDGET + OVERTIME)


def full_disk(trial: Trial) -> None:
    filler = trial.target.disk / "filler"
    with trial.measured():
        # Both commands fail when the disk is full. The second takes the blocks that the first has left.
        run("fallocate", "--length", "1T", filler, check=False)
        run("dd", "if=/dev/zero", f"of={filler}", "bs=4k", "oflag=append,sync", "conv=notrunc", check=False)
        # Writes succeed until a table has to grow.
        wait_for(lambda: not trial.visitors.is_calm(1) or trial.site.primary("db") is not trial.target, "an effect")
        trial.hold(DISK_FAULT)
        filler.unlink()


def stalled_disk(period: float | None, trial: Trial) -> None:
    """The disk completes its writes once in each period, or never."""
    repaired = threading.Event()

    def stall() -> None:
        while not repaired.wait(0.05):
            run("fsfreeze", "--freeze", trial.target.disk)
            repaired.wait(period)
            run("fsfreeze", "--unfreeze", trial.target.disk)

    with trial.measured(), ThreadPoolExecutor() as threads:
        stalling = threads.submit(stall)
        try:
            trial.hold(DISK_FAULT)
        finally:
            repaired.set()
        stalling.result()


def _seconds(limit: int) -> Budget:
    return Budget(f"{limit} s", disturbed=limit)


def _blackout(seconds: int) -> Event:
    until = seconds + 2 * STAGGER + 2
    budget = Budget(f"{until} s, no restart", until=until, allows_restarts=False)
    return Event(f"blackout-{seconds}", partial(blackout, seconds), budget)


_NO_FAILURE = Budget("no failure", interruptions=0)
_UNNOTICED = Budget("no failure or wait", interruptions=0, allows_slow_requests=False)
# Each planned event, with the greatest number of switchovers of PostgreSQL and Redis that it needs.
_PLANNED = [("switchover", switchover, 1), ("drain", drain, 2), ("reboot", reboot, 2), ("reboot-all", reboot_all, 6)]

EVENTS = [
    Event("rolling-update", rolling_update, _NO_FAILURE),
    Event("migration", migration, _NO_FAILURE),
    Event("password-rotation", password_rotation, _NO_FAILURE),
    Event("upgrade", upgrade, _NO_FAILURE, "previous"),
    *(
        Event(name, cause, Budget("requests in flight, no wait", interruptions=count, allows_slow_requests=False))
        for name, cause, count in _PLANNED
    ),
    *(Event(f"{name}+pgbouncer", cause, _UNNOTICED, "pooled") for name, cause, _ in _PLANNED),
    *(
        Event(kind + suffix, partial(host_fault, kind, bool(suffix)), _seconds(LEASE + 1))
        for suffix in ("", "+silent-archive")
        for kind in ("crash", "isolation", "peer-loss")
    ),
    _blackout(5),
    _blackout(30),
    Event("slow-requests", slow_requests, Budget("no restart", allows_restarts=False)),
    Event("bad-release", bad_release, Budget(f"{INSTANCE_BUDGET} s, update stops", disturbed=INSTANCE_BUDGET)),
    Event("failing-instance", failing_instance, _seconds(INSTANCE_BUDGET)),
    Event("hung-instance", hung_instance, _seconds(INSTANCE_BUDGET)),
    Event("broken-link", broken_link, _seconds(LINK_BUDGET)),
    Event("full-disk", full_disk, _seconds(FULL_DISK_BUDGET), is_first=True),
    Event("hung-disk", partial(stalled_disk, None), _seconds(STALLED_DISK_BUDGET)),
    Event("slow-disk", partial(stalled_disk, 4), _seconds(STALLED_DISK_BUDGET), is_first=True),
]
