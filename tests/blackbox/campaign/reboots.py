"""Reboots of all hosts at the same moment, as after automatic updates."""

from concurrent.futures import ThreadPoolExecutor

from campaign.step import Step
from campaign.world import one_line

# Seconds for which a host is off. It is more than a lease, so that two hosts that overlap are seen.
BOOT_TIME = 5


def reboot_together(step: Step) -> float:
    """All hosts begin a reboot at once, and must take turns."""
    world, machines = step.world, step.world.site.nodes
    step.tell("all hosts reboot")
    with ThreadPoolExecutor(len(machines)) as pool:
        reboots = [pool.submit(machine.reboot, BOOT_TIME) for machine in machines]
        while not all(reboot.done() for reboot in reboots):
            if len(off := [machine.name for machine in machines if not machine.is_on]) > 1:
                world.story.violate("outage", f"{' and '.join(off)} are off at once during their reboots")
            world.sleep(0.5)
    for machine, reboot in zip(machines, reboots, strict=True):
        step.tell(f"  {machine.name}: {one_line(reboot.result())}")
    return 0
