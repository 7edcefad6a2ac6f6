"""Saves the state of a cluster after a violation."""

import shutil
from pathlib import Path

from campaign.world import World
from cluster import run


def save(world: World, directory: Path) -> None:
    """Writes the cluster's view, the logs of all agents and tasks, and the clients' records."""
    commands = {
        "status.txt": ["status"],
        "status.json": ["status", "-o", "json"],
        "check.txt": ["check"],
        "events.txt": ["events", "--limit", "10000", "-o", "wide"],
        "backups.json": ["backup", "status", "-o", "json"],
        "fences.txt": ["fence", "history"],
        "job-history.txt": ["job", "history", "job"],
    }
    for name in [*world.databases, "single"]:
        commands |= {f"{name}-{verb}.txt": ["service", verb, name] for verb in ("show", "explain")}
    stale = [] if world.status() else ["--stale"]
    for name, arguments in commands.items():
        done = world.query(*stale, *arguments)
        (directory / name).write_text(done.stdout + done.stderr)
    for name, writer in world.writers.items():
        (directory / f"{name}.acknowledged").write_text("".join(f"{number}\n" for number in writer.acknowledged))
    for path in [world.service_file, *(holder.path for holder in world.holders.values())]:
        shutil.copy(path, directory)
    for machine in world.site.nodes:
        target = directory / machine.name
        target.mkdir()
        shutil.copy(machine.log, target)
        if pids := machine.namespace.pids():
            listing = run("ps", "-ww", "-o", "pid,ppid,stat,wchan:20,etime,args", *map(str, pids), check=False)
            (target / "processes.txt").write_text(listing.stdout)
        # The files are read directly, because `service logs` cannot reach a host that is down.
        run("cp", "-r", machine.data_dir / "logs", target, check=False)
