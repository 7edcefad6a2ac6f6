"""An outage of all agents, during which the guards and the voter processes keep the leases."""

import contextlib
import time

from campaign.continuity import Survivors
from campaign.step import Step
from campaign.temporary import require
from campaign.visitor import Visitor
from campaign.world import World
from campaign.writer import Writer

# Seconds. A database client connects through every host in this time.
OUTAGE = 20
# Every client must have a success in so many last seconds of the outage.
LAST_SECONDS = 5
EXCLUSIVE = ("relay", "single")


def kill_agents(step: Step) -> float:
    """All agents are killed until the healing. No request may fail and nothing may restart before a second fault."""
    world = step.world
    # The agents are the DNS servers, so a client that depends on DNS keeps the last address.
    for name, database in world.databases.items():
        database.cached_primary = world.primary(name)
    step.round.healing.callback(_start_agents, world)
    require(world, "redundancy", lambda: _has_voter_processes(world), "a voter has no voter process")
    require(world, "outage", lambda: not _interrupted(world, _failure_counts(world)), "requests fail without a fault")

    survivors, before = Survivors(world, EXCLUSIVE), _failure_counts(world)
    step.tell("all agents are killed")
    with world.site.power_lock:
        for machine in world.site.nodes:
            machine.kill_agent()
    if failing := _interrupted(world, before):
        world.story.violate("interruption", f"without the agents, these fail: {', '.join(failing)}")
    survivors.verify("the loss of the agents")
    step.round.keeps_slot = not step.round.is_pair
    if not step.round.is_pair:
        step.round.finishers.append(lambda: survivors.verify("the return of the agents"))
    return 0


def _has_voter_processes(world: World) -> bool:
    voters = [node["name"] for node in (world.status() or {}).get("nodes", []) if node["role"] == "voter"]
    with contextlib.suppress(OSError):
        metrics = [world.site.node(name).get("/metrics") for name in voters]
        return bool(metrics) and all("\nmuster_voter_process 1" in text for text in metrics)
    return False


def _failure_counts(world: World) -> dict[Writer | Visitor, int]:
    return {client: client.failure_count for client in world.clients if isinstance(client, Writer | Visitor)}


def _interrupted(world: World, before: dict[Writer | Visitor, int]) -> list[str]:
    """Waits for `OUTAGE`, and describes the clients that have new failures or have stalled. Jobs need an agent."""
    world.sleep(OUTAGE)
    since = time.monotonic() - LAST_SECONDS
    failed = {client.name for client, count in before.items() if client.failure_count > count}
    return [
        f"{client.name} ({client.error})"
        for client in world.clients
        if client.name in failed or (client.name != "job" and client.last_success < since)
    ]


def _start_agents(world: World) -> None:
    for database in world.databases.values():
        database.cached_primary = None
    with world.site.power_lock:
        for machine in world.site.nodes:
            if machine.is_on:
                machine.start(wait=False)
