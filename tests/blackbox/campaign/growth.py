"""A database from a short file that grows while a host fails."""

import time

from campaign.databases import COPIES, PSQL
from campaign.step import Step
from campaign.temporary import remove, require, write_file

NAME = "short"
LABEL = "short-db"


def grow_from_one_host(step: Step) -> float:
    """A database with TLS starts on one host. All others become eligible, and any host then loses its power."""
    world = step.world
    data = f"{world.site.dir}/${{MUSTER_NODE}}/disk/postgres/{NAME}-{time.time_ns()}"
    task = f'postgres = {{ data = "{data}", tls = true, databases.app = {{}} }}'
    text = f'[[service]]\nname = "{NAME}"\nplacement.require = ["{LABEL} == yes"]\ntask = [{{ {task} }}]\n'

    def sql(statement: str) -> bool:
        replication = world.replication(world.status(), NAME)
        primaries = [each["instance"] for each in replication.get("instances", []) if each["role"] == "primary"]
        psql = [PSQL, "-Xq", "postgres", "--command", statement]
        return any(world.operate("service", "exec", primary, "--", *psql) for primary in primaries)

    def is_redundant() -> bool:
        replication = world.replication(world.status(), NAME)
        in_sync = [each for each in replication.get("instances", []) if each["in_sync"]]
        return len(in_sync) == COPIES and replication["confirmed_by"] == 1

    def finish() -> None:
        require(world, "redundancy", is_redundant, f"{NAME} has not grown to {COPIES} instances")
        require(world, "lost write", lambda: sql("TABLE first_write"), f"{NAME} lacks the table from before its growth")
        remove(world, NAME)
        for machine in world.site.nodes:
            world.operate("node", "label", machine.name, f"{LABEL}=no")

    world.operate("node", "label", step.pick(list(world.site.nodes)).name, f"{LABEL}=yes")
    assert world.operate("service", "apply", "-f", write_file(world, "short.toml", text)), f"{NAME} does not start"
    assert sql("CREATE TABLE first_write AS SELECT 1"), f"{NAME} accepts no write"
    for machine in world.site.nodes:
        world.operate("node", "label", machine.name, f"{LABEL}=yes")

    time.sleep(step.random.uniform(0, 4))
    victim = step.pick(list(world.site.nodes))
    step.tell(f"{victim.name} loses its power")
    victim.kill()
    step.round.finishers.append(finish)
    return 3
