"""Response headers and access rules that the routes of `web` have for one round."""

import base64
import http.client

from campaign.assertions import RECOVERY_BOUND
from campaign.step import Step
from campaign.temporary import require, write_file
from campaign.visitor import HOST
from campaign.world import World
from hosts import CLIENT_IP
from routes import secret

HEADER = "X-Campaign"
# The password is "pw".
USERS = "ann:$2y$05$abcdefghijklmnopqrstuuHIrMEWpUCQe2YqFR3sXwQ75u4od..9q\n"
# The path and the login of each request, and its status while the keys apply.
REQUESTS = [
    ("/", "", 200),
    ("/admin", "", 401),
    ("/admin", "ann:wrong", 401),
    ("/admin", "ann:pw", 200),
    ("/internal", "", 403),
]


def add_route_keys(step: Step) -> float:
    """`web` gets a header and two restricted paths. Every host must apply them after the recovery."""
    world, value = step.world, str(step.random.getrandbits(32))
    keys = (
        f'headers = {{ {HEADER} = "{value}" }}\n'
        + _restricted_route("admin", f'allow = ["{CLIENT_IP}"]\nbasic_auth = {secret("users")}')
        + _restricted_route("internal", 'allow = ["192.0.2.0/24"]')
    )

    def finish() -> None:
        # An acknowledged change is not repeated, so its loss would be noticed.
        if step.round.has_restored:
            require(world, "outage", lambda: _apply(world, keys), "the keys cannot be applied after the restore")
        _require_everywhere(world, value)
        require(world, "outage", lambda: _apply(world, ""), "the keys cannot be removed")
        _require_everywhere(world, None)

    path = write_file(world, "users", USERS)
    assert world.operate("secret", "set", "users", "--create", "--from-file", path), "the users cannot be stored"
    # A restore in this round must know the secret.
    assert world.wait(world.save_backup, RECOVERY_BOUND), "no backup can be saved"
    assert _apply(world, keys), "the keys cannot be applied"
    step.round.finishers.append(finish)
    return step.random.choice([0, 0, 2])


def _restricted_route(name: str, keys: str) -> str:
    route = f'host = "{HOST}"\npath = "/{name}"\ncertificate = {secret("tls")}'
    return f'[[service.port]]\nname = "{name}"\nport = 8080\n{route}\n{keys}\n'


def _apply(world: World, keys: str) -> bool:
    world.visitor.route_keys = keys
    world.write_service_file()
    return world.operate("service", "apply", "-f", world.service_file, "--detach")


def _require_everywhere(world: World, value: str | None) -> None:
    """Asserts that every host applies the keys with this value of the header, or no keys if it is None."""
    if not world.wait(lambda: not _deviation(world, value), RECOVERY_BOUND) and (found := _deviation(world, value)):
        change = "added" if value else "removed"
        world.story.violate("route", f"the keys were {change}, but after {RECOVERY_BOUND} s, {found}")
    world.story.raise_failure()


def _deviation(world: World, value: str | None) -> str | None:
    """Describes the first wrong response."""
    for machine in world.site.nodes:
        for path, login, status in REQUESTS:
            request = f"GET {path} on {machine.name} with the login '{login}'"
            headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {}
            try:
                response = world.visitor.get(machine, path, headers)
            except (OSError, http.client.HTTPException) as error:
                return f"{request} fails with {error!r}"
            found = response.status, response.headers[HEADER]
            expected = status if value else 200, value if path == "/" else None
            if found != expected:
                return f"{request} has the status and header {found} instead of {expected}"
    return None
