"""A host that loses only its peers, and clients that still reach it and have no short timeouts."""

import contextlib
import http.client
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial

from campaign.assertions import EFFECT_DELAY, RECOVERY_BOUND
from campaign.machines import Machine
from campaign.sessions import Session, SessionError
from campaign.step import Step
from campaign.temporary import deploy, require, running_on, write_file
from campaign.visitor import REQUEST_TIMEOUT
from campaign.world import World
from hosts import VIRTUAL_IP
from routes import PLAIN, routed_service

NAME = "front"
HOST = "front.example.test"
PORT, PUBLISHED_PORT = 8095, 18095
# Seconds from the suspension to the end of a connection, and of a routed request: two and six leases at most.
RESET_LIMIT = 6
ROUTE_LIMIT = 18
# Seconds that the campaign adds for the proxies' timers and its own threads.
ALLOWANCE = 4
# Seconds after which a client gives up. It exceeds all limits, but not `suspend_for`, which ends every connection.
CLIENT_TIMEOUT = 40
SLOW_STATEMENTS = {"postgres": "SELECT pg_sleep(60)", "mariadb": "SELECT SLEEP(60)", "redis": "BLPOP nothing 60"}

# The monotonic time at which a request ended, and its result.
Ending = tuple[float, str]


def isolate(step: Step) -> float:
    """The host of the primary and of an exclusive web service is isolated while both have open requests."""
    world, machine = step.world, step.primary()
    journal = write_file(world, f"{NAME}.journal", "")
    service = routed_service(
        NAME,
        HOST,
        port=PORT,
        certificate=PLAIN,
        mode="exclusive",
        journal=journal,
        port_extra=f"publish = {PUBLISHED_PORT}",
    )
    address_task = f'[[service.task]]\nname = "address"\nvip = {{ address = "{VIRTUAL_IP}" }}\n'
    proxies = {
        "the published port": (machine.ip, PUBLISHED_PORT, RESET_LIMIT),
        "the route": (machine.ip, http.client.HTTP_PORT, ROUTE_LIMIT),
    }
    public = proxies | {"the virtual IP": (VIRTUAL_IP, PORT, RESET_LIMIT)}
    entries = public | {"the task's port": (machine.ip, PORT, RESET_LIMIT)}

    def require_responses() -> None:
        for entry, (address, port, _) in public.items():
            require(world, "outage", partial(_responds, world, address, port), f"{NAME} fails at {entry}")

    deploy(step, NAME, service + address_task, 1, require_responses)
    if running_on(world, NAME) != [machine.name]:
        assert world.operate("move", NAME, "--to", machine.name), f"{NAME} cannot be moved"
    require_responses()

    sessions = _open_sessions(step, machine)
    requests: dict[str, tuple[Future[Ending], int]] = {}
    with ThreadPoolExecutor(len(sessions) + len(entries) + len(proxies)) as pool:
        for (name, kind), session in sessions.items():
            entry = f"the {kind} of {name} (primary on {world.last_primary[name]})"
            statement = partial(session.ask, SLOW_STATEMENTS[name], timeout=CLIENT_TIMEOUT)
            requests[f"an open statement at {entry}"] = pool.submit(_await_end, statement), RESET_LIMIT
        for entry, (address, port, limit) in entries.items():
            request = partial(_get, world, address, port, "/?seconds=60&id=open")
            requests[f"an open request at {entry}"] = pool.submit(_await_end, request), limit
        have_arrived = world.wait(lambda: len(journal.read_text().splitlines()) == len(entries), RECOVERY_BOUND)
        assert have_arrived and not any(future.done() for future, _ in requests.values()), "a request is not open"

        step.tell(f"{machine.name} loses the other hosts, but not the clients")
        step.round.healing.enter_context(world.site.isolated(machine))
        isolated = time.monotonic()
        time.sleep(EFFECT_DELAY)
        for entry, (address, port, limit) in proxies.items():
            requests[f"a new request at {entry}"] = pool.submit(_await_end, partial(_get, world, address, port)), limit

    _verify_endings(world, machine, requests, isolated)
    require(world, "outage", partial(_responds, world, VIRTUAL_IP, PORT), f"{NAME} fails at the virtual IP")
    require(world, "outage", lambda: not world.failing(isolated + EFFECT_DELAY), "a client of the workload fails")
    return 0


def _open_sessions(step: Step, machine: Machine) -> dict[tuple[str, str], Session]:
    """Returns sessions by their database and kind of port. The published ports may lead to other hosts."""
    databases = step.world.databases
    sessions = {(step.database.name, "port"): step.connect(machine)}
    for name, database in databases.items():
        if database.published_port:
            session = step.round.healing.enter_context(contextlib.closing(database.connect_through(machine)))
            sessions[name, "published port"] = session
    for (name, _), session in sessions.items():
        databases[name].read(session)
    return sessions


def _verify_endings(
    world: World, machine: Machine, requests: dict[str, tuple[Future[Ending], int]], isolated: float
) -> None:
    if not machine.is_on:
        world.story.tell(f"a fence has switched {machine.name} off, so it could not end its connections")
        world.story.counts["isolations ended by a power fence"] += 1
        return
    for name, (future, limit) in requests.items():
        ended, result = future.result()
        text = f"{name} ended {ended - isolated:.0f} s after the isolation of {machine.name}: {result}"
        if ended - isolated > (bound := EFFECT_DELAY + limit + ALLOWANCE):
            world.story.violate("hang", f"{text}; the limit is {bound} s")
        else:
            world.story.tell(text)


def _await_end(request: Callable[[], object]) -> Ending:
    try:
        result = f"response {request()}"
    except (OSError, http.client.HTTPException, SessionError) as error:
        result = repr(error)
    return time.monotonic(), result


def _get(world: World, address: str, port: int, path: str = "/", timeout: float = CLIENT_TIMEOUT) -> int:
    """Sends a request on a new connection, and returns its status."""
    with contextlib.closing(http.client.HTTPConnection(address, port, timeout)) as connection:
        with world.site.client.entered():
            connection.request("GET", path, headers={"Host": HOST})
        return connection.getresponse().status


def _responds(world: World, address: str, port: int) -> bool:
    with contextlib.suppress(OSError, http.client.HTTPException):
        return _get(world, address, port, timeout=REQUEST_TIMEOUT) == http.client.OK
    return False
