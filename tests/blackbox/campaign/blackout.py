"""An outage of the whole network that is shorter than `suspend_for`."""

import os
import re
from pathlib import Path

from campaign.continuity import Survivors
from campaign.faults import cut_all
from campaign.step import Step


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


def _expect_suspension(step: Step) -> None:
    """After the recovery, the primaries and `relay` must have continued, and the service with a fence must not."""
    world = step.world
    fenced = world.holders["single"].run

    def verify_killed() -> None:
        if world.holders["single"].run == fenced:
            world.story.violate("restart", f"single has a fence, but {fenced} has survived the blackout")
        world.story.raise_failure()

    step.round.finishers.append(verify_killed)
    if _can_suspend():
        survivors = Survivors(world, ["relay"])
        step.round.finishers.append(lambda: survivors.verify("the blackout"))
        step.round.keeps_slot = True
    else:
        step.tell("tasks cannot be suspended on this machine")
        world.story.counts["blackouts without suspension"] += 1


def _can_suspend() -> bool:
    """Tells whether the guards, which inherit this process's cgroup, can use the freezer of cgroup v2."""
    mount = re.search(r"^\S+ (\S+) cgroup2 ", Path("/proc/self/mounts").read_text(), re.MULTILINE)
    group = re.search(r"^0::(.*)", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
    kernel = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
    return bool(mount and group and kernel >= (5, 7) and os.access(mount[1] + group[1], os.W_OK))
