"""The service `ledger`, which stores a client's writes on a replicated volume, and the checks that end every case."""

import time
from typing import Any, Self

from client import PORT, Client
from lab import Lab
from machines import Guest, wait_for

SERVICE = "ledger"
MOUNT = "/srv/ledger"
POOL = "/var/lib/muster-volumes"
COMMAND = ["/usr/bin/ledger-server", MOUNT, str(PORT)]
EXEC_DRIVER = f"[service.task.exec]\ncommand = {COMMAND}"
# Seconds for which a service that has to wait is watched, after the cluster has given its reason.
WATCH = 10
# Keys of `[[service]]`: a suspension that outlasts any wait of a case, and one whose end a case waits for.
LONG_SUSPENSION = 'suspend_for = "1h"'
SHORT_SUSPENSION = 'suspend_for = "15s"'


def service_file(*, size: str = "64MiB", service: str = "", volume: str = "", driver: str = EXEC_DRIVER) -> str:
    """Returns the service, with further keys of `[[service]]` and `[[service.volume]]`."""
    return f"""
[[service]]
name = "{SERVICE}"
{service}
[service.restart]
backoff = "1s..3s"

[[service.volume]]
name = "data"
size = "{size}"
{volume}

[[service.task]]
name = "server"
mounts = [{{ volume = "data", path = "{MOUNT}" }}]
{driver}
"""


class Ledger(Client):
    """A context manager that deploys the service and writes to it.

    On exit, both copies must become current without an operator, and each must have every acknowledged write. The
    service of the previous case is reused if it has the same file.
    """

    def __init__(self, lab: Lab, file: str | None = None) -> None:
        super().__init__(lab.guests)
        self.lab = lab
        self.file = file or service_file()

    def __enter__(self) -> Self:
        if self.lab.last_applied() != self.file:
            self.lab.clear()
            self.lab.apply(self.file)
        self.wait_redundant()
        super().__enter__()
        try:
            self.wait_writes()
        except BaseException:
            super().__exit__()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        try:
            if not any(error):
                self._check()
        finally:
            super().__exit__()

    def _check(self) -> None:
        start = time.monotonic()
        self.wait_redundant()
        repaired = time.monotonic() - start
        primary, secondary = self.hosts()
        self.wait_writes(primary)
        outage = self.longest_outage()
        self.assert_complete(primary)
        self.move(secondary)
        self.assert_complete(secondary)
        print(f"outage {outage:.1f} s, redundant after {repaired:.0f} s, {len(self.acknowledged)} writes, none lost")

    def assert_complete(self, guest: Guest) -> None:
        """Asserts that the server on a guest has every acknowledged write."""
        lost = self.missing(guest)
        assert not lost, f"{guest} lacks {len(lost)} of {len(self.acknowledged)} acknowledged writes: {lost[:5]}"

    def show(self) -> Any:
        """Returns the document of `volume show`."""
        return self.lab.ctl("volume", "show", SERVICE)

    def copy_on(self, guest: Guest) -> Any:
        """Returns the entry of a guest's copy in `volume show`, or None."""
        return next((copy for copy in self.show()["copies"] if copy["node"] == guest.name), None)

    def hosts(self) -> tuple[Guest, Guest]:
        """Returns the hosts of the primary and of the secondary."""
        [primary] = wait_for(lambda: self.lab.running_on(SERVICE), "the service to run")
        [secondary] = [self.lab.guest(copy["node"]) for copy in self.show()["copies"] if copy["node"] != primary.name]
        return primary, secondary

    def move(self, guest: Guest) -> None:
        """Moves the service, and waits for writes there."""
        self.lab.run("move", SERVICE, "--to", guest.name)
        self.wait_writes(guest)

    def wait_redundant(self) -> None:
        """Waits until both the cluster and the two kernels report two current copies, of which one is primary."""

        def is_redundant() -> bool:
            volumes = self.show()
            assert volumes["state"] == "redundant", volumes
            assert [copy["state"] for copy in volumes["copies"]] == ["current", "current"], volumes
            devices = [self.lab.guest(copy["node"]).drbd() for copy in volumes["copies"]]
            assert all("cs:Connected" in each and "UpToDate/UpToDate" in each for each in devices), devices
            assert sum("ro:Primary/" in each for each in devices) == 1, devices
            return True

        wait_for(is_redundant, "two current copies")

    def wait_confirmed(self) -> None:
        """Waits until both hosts have passed their probes."""
        wait_for(lambda: self.show()["redundancy"] == "confirmed", "passed probes")

    def wait_problem(self, text: str) -> None:
        """Waits until `check` fails with a text."""

        def is_reported() -> bool:
            done = self.lab.run("check", check=False)
            assert done.returncode != 0 and text in " ".join(done.stdout.split()), done.stdout
            return True

        wait_for(is_reported, f"the problem '{text}'")

    def wait_stale(self, guest: Guest) -> None:
        """Waits until the cluster has recorded that a guest's copy is not current."""
        wait_for(lambda: self.copy_on(guest)["stale_since"], f"the copy on {guest} to be stale")

    def wait_explained(self, reason: str) -> None:
        """Waits until `service explain` contains a text."""

        def is_explained() -> bool:
            output = self.lab.run("service", "explain", SERVICE, check=False).stdout
            assert reason in " ".join(output.split()), output
            return True

        wait_for(is_explained, f"the explanation '{reason}'")

    def assert_no_writes(self, seconds: float = WATCH) -> None:
        """Asserts that no guest acknowledges a write for some time."""
        start = time.monotonic()
        time.sleep(seconds)
        assert not self.since(start)


def server_pid(guest: Guest) -> str:
    """Returns the ID of the ledger's process on a guest, or an empty text."""
    return guest.run("pgrep --exact ledger-server || true").strip()


def is_suspended(guest: Guest) -> bool:
    """Tells whether DRBD holds back the writes on a guest. That is the first of the flags that end its line."""
    return any(line.split()[-1].startswith("s") for line in guest.drbd().splitlines())


def is_frozen(guest: Guest) -> bool:
    """Tells whether the guard on a guest has suspended the ledger: its cgroup is to be frozen, and its holder lives."""
    _, freeze, _ = guest.execute("""
        pgrep --full 'volume [h]old' > /dev/null
        cat "/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/$(pgrep --exact ledger-server)/cgroup)/cgroup.freeze"
    """)
    return freeze.strip() == "1"


def fail_disk(guest: Guest) -> None:
    """Makes all writes to the copies in a guest's pool fail, also through loop devices that are already open."""
    guest.run(f"find {POOL} -type f -exec chattr +i {{}} +")


def repair_disk(guest: Guest) -> None:
    """Reverts `fail_disk`."""
    guest.run(f"find {POOL} -type f -exec chattr -i {{}} +")
