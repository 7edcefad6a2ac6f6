"""A cluster of three guests that is installed from packages, and the clients of its services."""

import contextlib
import functools
import http.client
import itertools
import os
import select
import shlex
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from subprocess import PIPE, STDOUT
from typing import Self

import image
from lab import PORT, Lab, Layout
from machines import TIMEOUT, Guest, in_parallel, wait_for
from support import require_tool
from user_mode import UserModeGuest

OLD_MUSTERCTL = "/opt/musterctl-old"
SQL_PORT = 15432
PASSWORD = "password of the shop"
# Seconds. A request that takes longer has failed.
REQUEST_TIMEOUT = 60
# Seconds between two requests of a client.
PAUSE = 1
# Seconds by which a guest's clock may differ from this machine's.
CLOCK_SKEW = 2
PREPARE = """
    mkdir /srv/ledger
    # Without package lists, apt-get starts much sooner.
    rm -r /var/lib/apt/lists/* /etc/apt/sources.list
    # These settings of the image would forbid the package to restart the agent, and omit dpkg's fsync.
    rm /usr/sbin/policy-rc.d
    sed -i /force-unsafe-io/d /etc/dpkg/dpkg.cfg.d/vm
"""


class Installation(Lab):
    """The guests are the three voters, and `musterctl` runs in them. There is no node `v`."""

    def __init__(self) -> None:
        super().__init__(Layout(guests=3, guests_vote=True))
        # Three emulated guests with a database would overload two cores.
        self.guests = [UserModeGuest(guest.number) for guest in self.guests]
        self.musterctl = "musterctl"

    def boot(self) -> None:
        """Replaces any previous cluster by new guests, which have the services' programs but not Muster."""
        super().boot()
        self.voter.dir.mkdir()

        def prepare(guest: Guest) -> None:
            guest.wait_booted()
            guest.run(PREPARE)
            guest.write("/usr/bin/ledger-server", (image.HERE / "guest/ledger_server.py").read_bytes(), 0o755)

        in_parallel(prepare, self.guests)

    def create(self, package: Path) -> None:
        """Boots new guests, and forms a cluster as the installation guide of the package's release describes."""
        self.boot()

        def prepare(guest: Guest) -> None:
            install(guest, package)
            guest.run(f"cp /usr/bin/musterctl {OLD_MUSTERCTL}")
            guest.write("/etc/muster/agent.toml", f'{self._config(guest)}[timing]\nprofile = "{self.layout.profile}"\n')

        in_parallel(prepare, self.guests)
        first, *others = self.guests
        first.run("muster init --now")
        token = self.run("--quiet", "token", "create", "--uses", str(len(others))).stdout
        join = f"muster join --now {first.ip}:{PORT}; echo joined"
        for other in others:
            # On a slow guest, the first TLS handshake can exceed the time limit of `join`.
            wait_for(functools.partial(other.run, join, token), f"{other} to join")
        in_parallel(lambda guest: guest.run("sync"), self.guests)
        self.wait_healthy()

    def run(self, *arguments: str, input: str = "", check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs `musterctl` in the first guest that has power."""
        guest = next(guest for guest in self.guests if guest.pid())
        command = [self.musterctl, *([] if "--timeout" in arguments else ["--timeout", f"{TIMEOUT:g}s"]), *arguments]
        status, stdout, stderr = guest.execute(shlex.join(command), input, TIMEOUT + REQUEST_TIMEOUT)
        assert not check or status == 0, f"{guest}: '{shlex.join(command)}' exited with {status}:\n{stdout}{stderr}"
        return subprocess.CompletedProcess(command, status, stdout, stderr)

    def wait_healthy(self) -> None:
        """Waits until there are three live voters, and the cluster reports no problem."""
        wait_for(lambda: self.ctl("status", "--check")["cluster"]["quorum"]["alive"] == 3, "a healthy cluster")


def passed(step: str) -> None:
    """Reports the progress of a long case."""
    print(f"{time.strftime('%T')} {step}", flush=True)


def longest_gap(times: Sequence[float]) -> float:
    """Returns the longest interval between these times."""
    return max(later - earlier for earlier, later in itertools.pairwise(sorted(times)))


def install(guest: Guest, package: Path) -> str:
    """Installs a package without a terminal, so that a question is an error. Returns all output."""
    guest.write("/tmp/muster.deb", package.read_bytes())
    return guest.run("DEBIAN_FRONTEND=noninteractive apt-get install --yes /tmp/muster.deb 2>&1")


class Session:
    """A database connection through the published port of a guest. After a failure, the next statement opens another.

    It is kept open because a new connection for each statement overloads a guest.
    """

    def __init__(self, guest: Guest) -> None:
        target = f"host={guest.ip} port={SQL_PORT} user=shop dbname=postgres sslmode=disable gssencmode=disable"
        self._command = [require_tool("psql"), "-XAtq", "-v", "ON_ERROR_STOP=1", target]
        self._psql: subprocess.Popen[bytes] | None = None

    def run(self, statement: str) -> list[str]:
        """Returns the rows of a statement once it is committed."""
        variables = {**os.environ, "PGPASSWORD": PASSWORD}
        psql = self._psql = self._psql or subprocess.Popen(
            self._command, bufsize=0, stdin=PIPE, stdout=PIPE, stderr=STDOUT, env=variables
        )
        assert psql.stdin
        assert psql.stdout
        output = b""
        try:
            psql.stdin.write(f"{statement};\n\\echo committed\n".encode())
            while not output.endswith(b"committed\n"):
                assert select.select([psql.stdout], [], [], REQUEST_TIMEOUT)[0], "the database does not respond"
                part = psql.stdout.read(1 << 16)
                assert part, f"psql has exited: {output.decode()}"
                output += part
        except BaseException:
            self.close()
            raise
        return output.decode().splitlines()[:-1]

    def close(self) -> None:
        """Ends the connection, if there is one."""
        if psql := self._psql:
            self._psql = None
            with psql:
                psql.kill()


def sql(guest: Guest, statement: str) -> list[str]:
    """Runs a statement on a new connection through the published port of a guest, and returns its rows."""
    with contextlib.closing(Session(guest)) as session:
        return session.run(statement)


def get(guest: Guest, port: int, host: str = "localhost") -> str:
    """Returns the body of a successful HTTP response of a guest."""
    with contextlib.closing(http.client.HTTPConnection(guest.ip, port, timeout=REQUEST_TIMEOUT)) as connection:
        connection.request("GET", "/", headers={"Host": host})
        response = connection.getresponse()
        assert response.status == http.HTTPStatus.OK, f"status {response.status}"
        return response.read().decode()


class Requests:
    """Calls a function with each guest and a new number repeatedly, while it is used as a context manager."""

    def __init__(self, guests: Sequence[Guest], request: Callable[[Guest, int], object]) -> None:
        self.succeeded: dict[int, Guest] = {}
        # The wall-clock time at which each of them ended.
        self.times: dict[int, float] = {}
        self.failures: list[str] = []
        self._request = request
        self._numbers = itertools.count()
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._repeat, args=(guest,), daemon=True) for guest in guests]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _repeat(self, guest: Guest) -> None:
        while not self._stop.wait(PAUSE):
            number = next(self._numbers)
            try:
                self._request(guest, number)
                self.times[number] = time.time()
                self.succeeded[number] = guest
            except (AssertionError, OSError, http.client.HTTPException) as error:
                self.failures.append(f"{guest}: {error!r}")

    def wait_successes(self, guests: Sequence[Guest]) -> None:
        """Waits until a request that starts from now on has succeeded through each of these guests."""
        first = next(self._numbers)

        def have_succeeded() -> bool:
            served = {guest for number, guest in self.succeeded.copy().items() if number > first}
            assert served >= set(guests), f"only through {served}; the last failures: {self.failures[-3:]}"
            return True

        wait_for(have_succeeded, "successful requests")


@contextlib.contextmanager
def measured(step: str, clients: Mapping[str, Requests]) -> Iterator[list[str]]:
    """Prints the effect of a step on each client. Yields a list, which has their failures after the step."""
    start = time.time()
    earlier = {kind: len(client.failures) for kind, client in clients.items()}
    all_failures: list[str] = []
    yield all_failures

    passed(f"{step} took {time.time() - start:.0f} s")
    for kind, client in clients.items():
        times = [each for each in client.times.copy().values() if each > start]
        failures = client.failures[earlier[kind] :]
        all_failures += failures
        total = len(times) + len(failures)
        gap = longest_gap([start, *times])
        passed(f"{kind}: {len(failures)} of {total} requests failed, longest gap {gap:.1f} s {set(failures) or ''}")
