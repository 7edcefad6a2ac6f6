"""An outage of the whole network that is shorter than `suspend_for`."""

import os
import re
import time
from pathlib import Path

from campaign.continuity import Survivors
from campaign.disks import freeze
from campaign.faults import cut_all
from campaign.step import Step

# Seconds between the return of the first host and of the last. It is more than a lease, and less than the outage.
RETURN_SPREAD = 4


def blackout(step: Step) -> float:
    """The switch stops, or every link loses its carrier. A second operation runs during the outage."""
    world = step.world
    if not step.round.is_pair:
        _expect_suspension(step)
    if step.random.random() < 0.5:
        cut_all(step)
    else:
        step.tell("the switch stops forwarding")
        world.site.switch.ip("link set sw0 down")
        step.round.healing.callback(world.site.switch.ip, "link set sw0 up")
    return step.random.choice([5, 12, 30])


def staggered_blackout(step: Step) -> float:
    """The links return at different times, and that of the primary's host is the last."""
    world, last = step.world, step.primary()
    _expect_suspension(step)
    others = [machine for machine in world.site.nodes if machine is not last]
    step.random.shuffle(others)
    delays = [0, *sorted(step.random.choice([0, 0, 1, 2]) for _ in others[1:]), RETURN_SPREAD]
    cut_all(step)
    world.sleep(step.random.choice([8, 12, 30]))
    first_return = time.monotonic()
    for machine, delay in zip([*others, last], delays, strict=True):
        time.sleep(max(0, first_return + delay - time.monotonic()))
        step.tell(f"the link of {machine.name} returns")
        with world.site.power_lock:
            machine.heal()
    return 0


def blackout_with_frozen_disk(step: Step) -> float:
    """The primary waits for its disks when its lease expires. They return before the network."""
    machine = step.primary()
    _expect_suspension(step)
    for disk in (machine.disk, machine.wal_disk):
        freeze(step, machine, disk)
    # The client's next write blocks.
    step.world.sleep(1)
    cut_all(step)
    step.world.sleep(6)
    step.tell(f"the disks of {machine.name} are thawed")
    machine.thaw_disk()
    return 2


def _expect_suspension(step: Step) -> None:
    """After the recovery, the primaries and `relay` must have continued, and the service with a fence must not."""
    world = step.world
    fenced = world.holders["single"].run

    def verify_killed() -> None:
        if world.holders["single"].run == fenced:
            world.story.violate("restart", f"single has a fence, but {fenced} has survived the blackout")
        world.story.raise_failure()

    step.round.finishers.append(verify_killed)
    if can_suspend():
        survivors = Survivors(world, ["relay"])
        step.round.finishers.append(lambda: survivors.verify("the blackout"))
        step.round.keeps_slot = True
    else:
        step.tell("tasks cannot be suspended on this machine")
        world.story.counts["blackouts without suspension"] += 1


def can_suspend() -> bool:
    """Tells whether the guards, which inherit this process's cgroup, can use the freezer of cgroup v2."""
    mount = re.search(r"^\S+ (\S+) cgroup2 ", Path("/proc/self/mounts").read_text(), re.MULTILINE)
    group = re.search(r"^0::(.*)", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
    kernel = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
    return bool(mount and group and kernel >= (5, 7) and os.access(mount[1] + group[1], os.W_OK))
