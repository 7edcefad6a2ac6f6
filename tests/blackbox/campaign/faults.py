"""Operations on hosts, links and the cluster. Each returns the seconds for which its effect should last.

The healing switches every host on and connects it, so an operation registers only other repairs.
"""

import time
from concurrent.futures import ThreadPoolExecutor

from campaign.assertions import RECOVERY_BOUND
from campaign.fencing import POWER
from campaign.runbooks import REDUNDANCY_BOUND, promote_survivor, restore_from_backup
from campaign.step import Step
from campaign.world import World, one_line


def reconnect_all(world: World) -> None:
    """Switches every host on, and connects it."""
    with world.site.power_lock:
        for machine in world.site.nodes:
            if not machine.is_on:
                machine.start(wait=False)
            elif machine.is_cut:
                machine.heal()


def cut_all(step: Step) -> None:
    """Cuts every host off."""
    step.tell("all hosts are cut off")
    with step.world.site.power_lock:
        for machine in step.world.site.nodes:
            machine.cut()


def crash(step: Step) -> float:
    """One host loses its power."""
    machine = step.target()
    step.tell(f"{machine.name} loses its power")
    machine.kill()
    return step.random.choice([1, 6, 15])


def partition(step: Step) -> float:
    """One host is cut off, or two, which can cost the quorum."""
    for machine in (step.target() for _ in range(step.random.choice([1, 1, 2]))):
        step.tell(f"{machine.name} is cut off")
        with step.world.site.power_lock:
            machine.cut()
    return step.random.choice([3, 8, 20])


def switchover(step: Step) -> float:
    """The primary's role passes to a standby."""
    step.world.operate("service", "switchover", step.database.name, "--to", step.standby().name, "--detach")
    return step.random.choice([0, 1, 5])


def move(step: Step) -> float:
    """A standby is replaced by a copy on the spare host."""
    world, name = step.world, step.database.name
    source = step.standby()
    instances = {
        each["node"]: each["instance"] for each in world.replication(world.status(), name).get("instances", [])
    }
    spare = step.pick([machine for machine in world.site.nodes if machine.name not in instances])
    if source.name in instances:
        if step.round.is_pair and name != "postgres":
            # These drivers give no guarantee for a failover while an instance is being replaced.
            world.writers[name].is_protected = False
        world.operate("move", instances[source.name], "--to", spare.name, "--detach")
    return step.random.choice([2, 6])


def drain(step: Step) -> float:
    """A host is drained."""
    name = step.target().name
    step.world.operate("drain", name, "--detach")
    step.round.afterwards.append(["undrain", name])
    return step.random.choice([3, 12])


def fence(step: Step) -> float:
    """The power device is tested, and then switches a host off. Once tested, it is also used for automatic fences."""
    world, machine = step.world, step.target()
    if not step.round.is_pair:
        world.operate("node", "fence", machine.name, "--test", "--device", POWER, "--force")
        world.wait(lambda: not world.degraded(world.status()), REDUNDANCY_BOUND)
    world.operate("node", "fence", machine.name, "--device", POWER)
    return step.random.choice([2, 10])


def failed_fence(step: Step) -> float:
    """The host of the exclusive service fails while the fence devices are unreachable."""
    world = step.world
    machine = world.site.node(world.holders["single"].node or "n1")
    step.tell(f"the fence devices fail, and {machine.name} loses its power")
    world.fences.broken.touch()
    step.round.healing.callback(world.fences.broken.unlink, missing_ok=True)
    machine.kill()
    world.sleep(12)
    if step.random.random() < 0.5:
        world.operate("node", "fence", machine.name, "--confirm")
    return 3


def pause(step: Step) -> float:
    """The cluster is paused for an hour. The runbook resumes it."""
    step.world.operate("cluster", "pause", "--for", "1h")
    return 1


def pause_without_network(step: Step) -> float:
    """The whole network is down during a pause."""
    pause(step)
    cut_all(step)
    return step.random.choice([10, 40])


def pause_with_dead_host(step: Step) -> float:
    """A host fails during a pause, and the operator follows host-fails-in-pause.md."""
    world, machine = step.world, step.target()
    pause(step)
    step.tell(f"{machine.name} loses its power")
    machine.kill()
    world.sleep(step.random.choice([5, 40]))
    world.operate("cluster", "resume")
    world.wait(lambda: world.operate("node", "fence", machine.name, "--confirm"), RECOVERY_BOUND)
    since = time.monotonic()
    if not world.wait(lambda: not world.failing(since), RECOVERY_BOUND):
        world.story.violate("outage", f"after the runbook for a pause, these fail: {', '.join(world.failing(since))}")
    return 0


def power_cut(step: Step) -> float:
    """All hosts lose their power at once."""
    step.tell("all hosts lose their power")
    step.world.site.cut_power(step.world.site.nodes)
    return 1


def pause_with_power_cut(step: Step) -> float:
    """All hosts lose their power during a pause."""
    pause(step)
    return power_cut(step)


def shutdown(step: Step) -> float:
    """All hosts shut down at once, as with `poweroff`."""
    step.tell("all hosts shut down")
    machines = [machine for machine in step.world.site.nodes if machine.is_on]
    with ThreadPoolExecutor(len(step.world.site.nodes)) as pool:
        for machine, output in zip(machines, pool.map(lambda each: each.shut_down(), machines), strict=True):
            step.tell(f"  {machine.name}: {one_line(output)}")
    return 1


def restore(step: Step) -> float:
    """The backup from the start of the cluster, or from the previous restore, is restored."""
    world = step.world
    step.round.healing.close()
    reconnect_all(world)
    world.status()
    restore_from_backup(world, step.pick([]))
    step.round.has_restored = True
    return 0


def lose_two_copies(step: Step) -> float:
    """The hosts of the primary and a standby fail, and the operator promotes the remaining copy, which lags."""
    world, name = step.world, step.database.name
    primary, survivor = step.primary(), step.standby()
    failed = [primary, *(machine for machine in world.standbys(name) if machine is not survivor)]
    # The quorum must survive.
    step.round.afterwards.append(["node", "unpin", primary.name])
    world.operate("node", "demote", primary.name)

    def voters() -> set[str]:
        return {node["name"] for node in (world.status() or {}).get("nodes", []) if node["role"] == "voter"}

    others = {machine.name for machine in world.site.nodes if machine is not primary}
    if not world.wait(lambda: voters() == others, RECOVERY_BOUND):
        return 0
    world.sleep(3)
    with survivor.refused(step.database.port):
        world.sleep(2)
        step.tell(f"{survivor.name} lags; {' and '.join(machine.name for machine in failed)} lose their power")
        world.site.cut_power(failed)
    world.sleep(10)
    if not world.wait(lambda: promote_survivor(world, name), RECOVERY_BOUND):
        world.story.violate("outage", f"the copy of {name} on {survivor.name} cannot be promoted")
    since, writer = time.monotonic(), world.writers[name]
    # Redis confirms no write without a standby.
    if name != "redis" and not world.wait(lambda: writer.last_success > since, RECOVERY_BOUND):
        world.story.violate("outage", f"{name} fails after 'promote --accept-loss' ({writer.error})")
    return 5


def slow_link(step: Step) -> float:
    """A voter other than the primary's host gets a round trip of 40, 88 or 200 ms."""
    world, primary = step.world, step.primary()
    voters = [node["name"] for node in (world.status() or {}).get("nodes", []) if node["role"] == "voter"]
    machine = step.pick([world.site.node(name) for name in voters if name != primary.name])
    delay_ms = step.random.choice([20, 44, 44, 100])
    step.tell(f"the link of {machine.name} delays each direction by {delay_ms} ms")
    step.round.healing.enter_context(machine.delayed(delay_ms))
    return 5 if step.round.is_pair else 30
