"""Changes that a deployment pipeline makes."""

import time
from concurrent.futures import ThreadPoolExecutor

from campaign.step import Step
from campaign.temporary import remove, require, services, write_file
from cluster import service_file


def replace_certificate(step: Step) -> float:
    """The route gets a new certificate. Every host must present it after the recovery."""
    world = step.world
    pem = world.visitor.issue()
    path = write_file(world, "new-certificate", pem)

    def store() -> bool:
        return world.operate("secret", "set", "tls", "--from-file", path, timeout=10)

    def finish() -> None:
        if not is_stored or step.round.has_restored:
            require(world, "outage", store, "the certificate cannot be stored")
        waiting = list(world.site.nodes)

        def is_everywhere() -> bool:
            waiting[:] = [machine for machine in waiting if not world.visitor.is_presented(pem, machine)]
            return not waiting

        require(world, "certificate", is_everywhere, "a host does not present the new certificate")

    is_stored = store()
    step.round.finishers.append(finish)
    return step.random.choice([0, 0, 2])


def prune(step: Step) -> float:
    """The leader loses its power during an `apply --prune` that replaces one service of one owner."""
    world = step.world

    def owned(*names: str) -> str:
        return "".join(service_file(name, extra=f'labels = {{ owner = "{name.split("-")[0]}" }}') for name in names)

    first = write_file(world, "owners.toml", owned("shop-kept", "shop-old", "blog-kept"))
    assert world.operate("service", "apply", "-f", first), "the owners' services do not start"
    expected = services(world).keys() - {"shop-old"} | {"shop-new"}
    second = write_file(world, "shop.toml", owned("shop-kept", "shop-new"))
    options = ["-f", str(second), "--selector", "owner=shop", "--prune"]
    leader = world.site.node(world.status()["cluster"]["leader"])
    entry = step.pick([each for each in world.site.nodes if each is not leader])

    def apply() -> bool:
        return world.operate("service", "apply", *options, "--detach", timeout=10, node=entry)

    def finish() -> None:
        # An acknowledged command is not repeated, so its loss would be noticed.
        if not attempt.result():
            require(world, "outage", apply, "'apply --prune' fails")
        text = f"the services are not exactly {', '.join(sorted(expected))}"
        require(world, "prune", lambda: services(world).keys() == expected, text)
        require(world, "prune", lambda: world.operate("service", "plan", *options), "'plan' still reports changes")
        remove(world, "shop-kept", "shop-new", "blog-kept")

    with ThreadPoolExecutor(1) as pool:
        attempt = pool.submit(apply)
        time.sleep(step.random.uniform(0, 0.3))
        step.tell(f"{leader.name} loses its power")
        leader.kill()
    step.round.finishers.append(finish)
    return 3


def refuse_release(step: Step) -> float:
    """A site refuses its new version while the leader loses its power. Its worker must never start that version."""
    world = step.world
    marks = world.site.dir / "release.marks"

    def stack(version: int, ending: str) -> str:
        def service(name: str, script: str, keys: str) -> str:
            header = f'[[service]]\nname = "{name}"\nmode = "replicated"\n{keys}\n'
            return f'{header}[[service.task]]\nname = "main"\nexec.command = ["/bin/sh", "-c", "{script}"]\n'

        site = service("store", ending, 'count = 2\nupdate.on_failure = "revert"')
        worker = service("store-worker", f"echo {version} >> {marks}; exec sleep 86400", 'placement.after = ["store"]')
        return site + worker

    good = write_file(world, "good.toml", stack(1, "exec sleep 86400"))
    assert world.operate("service", "apply", "-f", good), "the store does not start"
    bad = write_file(world, "bad.toml", stack(2, "sleep 2; exit 1"))
    assert world.operate("service", "apply", "-f", bad, "--detach"), "the release is not accepted"

    time.sleep(step.random.uniform(0, 3))
    leader = world.site.node(world.status()["cluster"]["leader"])
    step.tell(f"{leader.name} loses its power")
    leader.kill()

    def finish() -> None:
        text = "the site and its worker are not both reverted"
        require(world, "release", lambda: world.operate("service", "plan", "-f", good), text)
        if "2" in marks.read_text():
            world.story.violate("release", "the worker has started a version that the site has refused")
        remove(world, "store-worker", "store")

    step.round.finishers.append(finish)
    return 3
