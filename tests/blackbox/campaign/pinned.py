"""Operations on services whose instances keep their nodes."""

from concurrent.futures import ThreadPoolExecutor

from campaign import faults
from campaign.step import Step
from campaign.temporary import deploy, remove, require, running_on, write_file
from cluster import service_file

NAME = "members"
COUNT = 3
MIN_READY = 2
KEYS = f"count = {COUNT}\npinned = true"


def restart_pinned_service(step: Step) -> float:
    """A pinned service is restarted while a host is spare. Whatever follows, each index must keep its node."""
    world = step.world
    starts = write_file(world, "pinned-starts", "")
    script = f'echo "$MUSTER_INSTANCE $MUSTER_NODE" >> {starts}; exec sleep 86400'

    def verify() -> None:
        places = sorted(set(starts.read_text().splitlines()))
        if len(places) != COUNT:
            world.story.violate("pinned", f"an index has changed its node: {', '.join(places)}")

    deploy(step, NAME, service_file(NAME, mode="replicated", script=script, extra=KEYS), COUNT, verify)
    world.operate("service", "restart", NAME, "--detach")
    return step.random.choice([1, 8])


def drain_two_members(step: Step) -> float:
    """Two drains and a restart compete for the one stop that `min_ready` allows. A host may then lose its power."""
    world = step.world
    # A power cut adds no line, so the journal has only planned stops.
    journal = write_file(world, "min-ready-journal", "")
    note = f"$MUSTER_NODE >> {journal}"
    script = f"trap 'echo stop {note}; exit' TERM; echo start {note}; sleep 86400 & wait"
    keys = f'{KEYS}\nmin_ready = {MIN_READY}\nupdate = {{ min_healthy = "1s" }}'

    def stopped() -> set[str]:
        """Returns the nodes whose instance is stopped, and asserts that there were never too many."""
        nodes: set[str] = set()
        for line in journal.read_text().splitlines():
            event, node = line.split()
            nodes = nodes | {node} if event == "stop" else nodes - {node}
            if len(nodes) > COUNT - MIN_READY:
                world.story.violate("min-ready", f"the instances on {' and '.join(sorted(nodes))} were stopped at once")
        return nodes

    def verify() -> None:
        require(world, "redundancy", lambda: not stopped(), f"an instance of {NAME} is still stopped")

    deploy(step, NAME, service_file(NAME, mode="replicated", script=script, extra=keys), COUNT, verify)
    drained = step.random.sample(sorted(running_on(world, NAME)), 2)
    step.round.afterwards += [["undrain", node] for node in drained]
    commands = [*(["drain", node] for node in drained), ["service", "restart", NAME]]
    with ThreadPoolExecutor(len(commands)) as pool:
        list(pool.map(lambda command: world.operate(*command, "--detach"), commands))
    require(world, "min-ready", lambda: stopped().intersection(drained), "neither drain has stopped its instance")
    return faults.crash(step) + 5 if step.random.random() < 0.5 else 10


def drain_bound_service(step: Step) -> float:
    """A service with local data is removed and applied again, and its host is drained. A host may then lose power."""
    world, name = step.world, "uploads"
    starts = write_file(world, "bound-starts", "")
    data = world.site.dir / "bound-data"
    data.mkdir(exist_ok=True)
    text = service_file(name, script=f"echo $MUSTER_NODE >> {starts}; exec sleep 86400")
    text = text.replace(
        "[[service.task]]", f'[[service.task]]\nmounts = [{{ device = "{data}", path = "{data}", type = "bind" }}]'
    )

    def verify() -> None:
        nodes = sorted(set(starts.read_text().split()))
        if len(nodes) != 1:
            world.story.violate("bound", f"an instance with local data has started on {' and '.join(nodes)}")

    def delete_data() -> None:
        world.operate("service", "delete-data", name)

    deploy(step, name, text, 1, verify)
    [home] = running_on(world, name)
    step.round.finishers.append(delete_data)
    step.round.afterwards.append(["undrain", home])
    remove(world, name)
    world.operate("drain", home, "--detach")
    world.operate("service", "apply", "-f", world.site.dir / f"{name}.toml", "--detach")
    return faults.crash(step) + 5 if step.random.random() < 0.5 else 10
