"""A Muster cluster of guests that run the shipped systemd units, and the voter `v`, which runs outside them."""

import dataclasses
import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import image
from cluster import environment
from machines import (
    DIRECTORY,
    HARNESS_IP,
    TIMEOUT,
    Guest,
    enter_network,
    in_parallel,
    process_of,
    remove_network,
    wait_for,
)
from support import REPOSITORY, binary, kill_all, missing, process_tree, require_tool

PORT = 7420
UNITS = "muster-guard muster muster-handoff"
LAYOUT_FILE = DIRECTORY / "layout.json"
LOG_TAIL_LINES = 80


@dataclasses.dataclass(frozen=True)
class Layout:
    """The shape of a cluster."""

    guests: int = 2
    # Otherwise the guests are workers, and `v` is the only voter.
    guests_vote: bool = False
    # Emulated guests on a busy machine stall for seconds.
    profile: str = os.environ.get("MUSTER_VM_PROFILE", "wan")


class Voter:
    """The node `v`. It is cordoned, so it runs no task on this machine."""

    name = "v"

    def __init__(self) -> None:
        self.dir = DIRECTORY / self.name
        self.config = self.dir / "agent.toml"
        self.socket = self.dir / "run/api.sock"
        self.log = self.dir / "agent.log"

    def create(self, profile: str, kit: Path | None = None) -> None:
        """Creates the cluster, or recovers it with a recovery kit."""
        self.dir.mkdir(parents=True)
        self.config.write_text(
            f'[node]\nname = "v"\nlisten = ["{HARNESS_IP}:{PORT}"]\ndata_dir = "{self.dir}/data"\n'
            f'run_dir = "{self.socket.parent}"\n[timing]\nprofile = "{profile}"\n'
        )
        verb = ["recover", "--kit", str(kit), "--confirm-all-off", "--confirm", "muster"] if kit else ["init"]
        command = [binary("muster"), *verb, "--config", str(self.config)]
        subprocess.run(command, env=environment(), stdout=subprocess.DEVNULL, check=True)

    def start(self) -> None:
        """Starts the agent and the guard, unless they are running. They outlive this process."""
        if process_of(self.dir / "pid"):
            return
        command = [binary("muster"), "agent", "--config", str(self.config), "--start-guard", "always"]
        with self.log.open("ab") as log:
            agent = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment(), start_new_session=True
            )
        (self.dir / "pid").write_text(str(agent.pid))

    def kill(self) -> None:
        """Kills the agent and the guard."""
        roots = [process_of(self.dir / "pid"), process_of(self.socket.with_name("guard.pid"))]
        kill_all([pid for root in roots if root for pid in process_tree(root)])


class Lab:
    """The cluster in `VM_DIR`. Creating this object starts nothing."""

    def __init__(self, layout: Layout) -> None:
        self.layout = layout
        self.voter = Voter()
        self.guests = [Guest(number) for number in range(1, layout.guests + 1)]
        self._applied = self.voter.dir / "applied.toml"

    @staticmethod
    def running() -> "Lab | None":
        """Returns the cluster that `up` has started, in this process or another, and enters its network."""
        if not LAYOUT_FILE.exists():
            return None
        enter_network()
        return Lab(Layout(**json.loads(LAYOUT_FILE.read_text())))

    def boot(self) -> None:
        """Replaces any previous cluster by new guests without Muster, and enters their network."""
        if os.geteuid() != 0:
            missing("guests need root")
        for tool in ("qemu-system-x86_64", "debootstrap", "mke2fs", "ip", "strip"):
            require_tool(tool)
        built = image.build()
        self.down()
        enter_network()
        for guest in self.guests:
            guest.create(built)
            guest.power_on(wait=False)
        LAYOUT_FILE.write_text(json.dumps(dataclasses.asdict(self.layout)))

    def up(self) -> None:
        """Boots new guests, installs Muster and joins them."""
        self.boot()
        self.form()

    def form(self, kit: Path | None = None) -> None:
        """Installs Muster on new guests, and joins them to a new or recovered cluster."""
        archive = _product_archive()
        self.voter.create(self.layout.profile, kit)
        self.voter.start()
        wait_for(lambda: self.run("cordon", "v"), "the voter")
        role = [] if self.layout.guests_vote else ["--role", "worker"]
        token = self.run("--quiet", "token", "create", "--uses", str(len(self.guests)), *role).stdout

        def join(guest: Guest) -> None:
            guest.wait_booted()
            _install(guest, archive)
            guest.write("/etc/muster/agent.toml", self._config(guest))
            guest.run(f"muster join {HARNESS_IP}:{PORT}; systemctl enable --now {UNITS}; sync", token)

        in_parallel(join, self.guests)
        self.wait_healthy()

    def update(self) -> None:
        """Switches the whole cluster to the present binaries."""
        self.voter.kill()
        self.voter.start()
        self.install()

    def install(self) -> None:
        """Upgrades the guests to the present binaries and units, as an operator would. Tasks keep running."""
        archive = _product_archive()
        in_parallel(lambda guest: _install(guest, archive), self.guests)
        in_parallel(
            lambda guest: guest.run("systemctl reload muster-guard; systemctl restart muster; sync"), self.guests
        )
        self.wait_healthy()

    @staticmethod
    def down() -> None:
        """Stops and deletes the cluster, if there is one."""
        Voter().kill()
        guests = [Guest(int(path.name[1:])) for path in DIRECTORY.glob("h[1-9]")]
        for guest in guests:
            guest.power_off()
        remove_network()
        for directory in (Voter().dir, *(guest.dir for guest in guests)):
            shutil.rmtree(directory, ignore_errors=True)
        LAYOUT_FILE.unlink(missing_ok=True)

    def _config(self, guest: Guest) -> str:
        role = "" if self.layout.guests_vote else 'role = "worker"\n'
        return f'[node]\nlisten = ["{guest.ip}:{PORT}"]\n{role}'

    def configure(self, guest: Guest, tables: str = "") -> None:
        """Rewrites a guest's `agent.toml` with further tables, such as `[volumes]`, and restarts its agent."""
        guest.write("/etc/muster/agent.toml", self._config(guest) + tables)
        guest.run("systemctl restart muster")

    def guest(self, name: str) -> Guest:
        """Returns the guest with this name."""
        return {guest.name: guest for guest in self.guests}[name]

    def command(self, *arguments: str) -> list[str]:
        """Returns a `musterctl` command line for the socket of `v`."""
        return [binary("musterctl"), "--endpoint", f"unix:{self.voter.socket}", *arguments]

    def run(self, *arguments: str, input: str = "", check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs `musterctl`. With `check`, a failure raises an AssertionError that contains its output."""
        command = self.command(*([] if "--timeout" in arguments else ["--timeout", f"{TIMEOUT:g}s"]), *arguments)
        done = subprocess.run(command, input=input, capture_output=True, text=True, env=environment())
        line = " ".join(arguments)
        assert not check or done.returncode == 0, f"'{line}' exited with {done.returncode}:\n{done.stdout}{done.stderr}"
        return done

    def ctl(self, *arguments: str, input: str = "") -> Any:
        """Runs `musterctl -o json --yes`, and returns the document that it prints."""
        output = self.run("-o", "json", "--yes", *arguments, input=input).stdout
        return json.loads(output) if output.strip() else None

    def apply(self, services: str, *arguments: str) -> None:
        """Applies the text of a service file, and waits until its services run."""
        self._applied.unlink(missing_ok=True)
        self.run("--yes", "service", "apply", "-f", "-", *arguments, input=services)
        self._applied.write_text(services)

    def last_applied(self) -> str | None:
        """Returns the service file of the latest `apply` since `clear`."""
        return self._applied.read_text() if self._applied.exists() else None

    def running_on(self, service: str) -> list[Guest]:
        """Returns the guests on which a service runs, according to the cluster."""
        instances = next(each for each in self.ctl("status")["services"] if each["name"] == service)["instances"]
        return [self.guest(instance["node"]) for instance in instances if instance["state"] == "running"]

    def wait_healthy(self) -> None:
        """Waits until every node is alive with its agent up, and all voters have been chosen."""

        def is_healthy() -> bool:
            status = self.ctl("status")
            up = [node for node in status["nodes"] if (node["state"], node["agent"]) == ("alive", "up")]
            voters = 3 if self.layout.guests_vote else 1
            return len(up) == len(self.guests) + 1 and status["cluster"]["quorum"]["alive"] == voters

        wait_for(is_healthy, "all nodes to be alive")

    def repair(self) -> None:
        """Ends all cuts and pauses, and starts everything that is off."""
        self.voter.start()
        for guest in self.guests:
            guest.reconnect()
            guest.resume()
        in_parallel(Guest.power_on, self.guests)
        self.wait_healthy()

    def clear(self) -> None:
        """Removes all services, and deletes their volumes."""
        self._applied.unlink(missing_ok=True)
        for service in self.ctl("status")["services"]:
            self.ctl("service", "remove", service["name"])
        for service in [each["service"] for each in self.ctl("volume", "list")["volume_sets"]]:
            self.ctl("volume", "remove", service)
        wait_for(lambda: not any(guest.drbd() for guest in self.guests), "the guests to remove their devices")

    def logs(self) -> str:
        """Returns the state of the cluster and the last lines of each log."""
        commands = (["status"], ["volume", "list"], ["events"])
        outputs = [self.run("--timeout", "5s", *command, check=False) for command in commands]
        sections = [output.stdout + output.stderr for output in outputs]
        for path in filter(Path.exists, [self.voter.log, *(guest.console for guest in self.guests)]):
            lines = path.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]
            sections.append("\n".join([f"==> {path} <==", *lines]))
        return "\n\n".join(sections)


def _product_archive() -> bytes:
    """Returns a tar file with the output of `deploy/install.sh`, and the ledger's server."""
    with tempfile.TemporaryDirectory() as temporary:
        binaries, root = Path(temporary, "bin"), Path(temporary, "root")
        binaries.mkdir()
        for name in ("muster", "musterctl"):
            subprocess.run(["strip", "-o", binaries / name, binary(name)], check=True)
        variables = {**environment(), "BINARIES": str(binaries), "DESTDIR": str(root)}
        subprocess.run([REPOSITORY / "deploy/install.sh"], env=variables, stdout=subprocess.DEVNULL, check=True)
        shutil.copy(image.HERE / "guest/ledger_server.py", root / "usr/bin/ledger-server")
        (root / "srv/ledger").mkdir(parents=True)
        excluded = ["--exclude=usr/share", "--exclude=etc/muster/agent.toml"]
        return subprocess.check_output(["tar", "-C", root, *excluded, "-c", "etc", "srv", "usr"])


def _install(guest: Guest, archive: bytes) -> None:
    guest.run("tar -C / -b 2048 --no-overwrite-dir -x; systemctl daemon-reload", archive)
