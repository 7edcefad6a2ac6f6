"""Hosts with a power switch, a disk for the databases, and a link that can be delayed."""

import contextlib
import ctypes
import os
import shutil
import signal
import subprocess
import threading
import time
import uuid
from collections.abc import Iterator, Sequence
from pathlib import Path

from cluster import environment, run
from hosts import Host, Hosts
from sites import delayed_bridge
from support import is_running, send_signal, wait_for

# Three voters and a spare, so that an instance of a database with three copies can move.
HOSTS = 4
DNS_PORT = 8600
# The images are sparse. A disk must never be nearly full, because `check` would report that.
DISK_SIZE = "6G"
DISK_OWNERS = {"postgres": "postgres", "tablespace": "postgres", "mariadb": "mysql", "redis": "redis"}
# Seconds that systemd gives the guard to stop.
STOP_TIMEOUT = 45
# Seconds for the script `handoff`: enough for the reboots of all other hosts, and less than its own limits.
HANDOFF_TIMEOUT = 480
# `RestartSec` of muster-handoff.service.
HANDOFF_RESTART = 10

_CLONE_NEWNS = 0x20000
_BOOT = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && mount -t tmpfs none /dev/shm && {mounts} && exec "$@"'
# The hosts have no systemd. These are its responses to the script `handoff` during a shutdown.
_SYSTEMCTL = """#!/bin/sh
case $* in
list-jobs*muster-guard.service) echo stop ;;
list-jobs*{target}.target*) echo start ;;
show*) cat "{pid_file}" 2>/dev/null || echo 0 ;;
esac
"""


def make_mounts_private() -> None:
    """Gives this process its own mount namespace, so that no mount outlives it. Call it before starting a thread."""
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNS) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a mount namespace; the campaign needs root")
    run("mount", "--make-rprivate", "/")


def write_script(path: Path, text: str) -> Path:
    """Writes a program that every user can run."""
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)
    return path


class Machine(Host):
    """A host that gets a new boot ID and an empty run directory when it is switched on."""

    cluster: "Site"

    def __init__(self, cluster: "Site", number: int) -> None:
        super().__init__(cluster, number)
        self.disk = self.dir / "disk"
        self.wal_disk = self.dir / "wal-disk"
        # Whether the next start mounts it.
        self.has_wal_disk = True
        self.bridge = "sw0"
        self._boot_id = self.dir / "boot_id"
        # Exists while the host has no power. The fence agent reads it.
        self.off_marker = self.dir / "off"

    @property
    def is_on(self) -> bool:
        """Whether the host has power."""
        return not self._is_off

    def create_disk(self) -> None:
        """Mounts an ext4 file system with a directory for each database, and another one for PostgreSQL's WAL."""
        for disk in (self.disk, self.wal_disk):
            disk.mkdir(parents=True)
            image = disk.with_suffix(".img")
            run("mkfs.ext4", "-q", "-T", "largefile", "-N", "65536", "-J", "size=16", image, DISK_SIZE)
            run("mount", "-o", "loop,discard,noinit_itable", image, disk)
        shutil.chown(self.wal_disk, "postgres", "postgres")
        for name, owner in DISK_OWNERS.items():
            (self.disk / name).mkdir()
            shutil.chown(self.disk / name, owner, owner)

    def thaw_disk(self) -> None:
        """Thaws both file systems, if they are frozen."""
        for disk in (self.disk, self.wal_disk):
            run("fsfreeze", "--unfreeze", disk, check=False)

    def _boot_commands(self) -> list[str]:
        """Mounts PostgreSQL's tablespace and WAL disk at the same paths on every host."""
        sources = {"tablespace": self.disk / "tablespace"} | ({"wal": self.wal_disk} if self.has_wal_disk else {})
        return [f"mount --bind {source} {self.cluster.dir / name}" for name, source in sources.items()]

    def start(self, wait: bool = True) -> None:
        """Switches the host on if it is off, and starts the agent if it is not running."""
        with self.cluster.power_lock:
            if self._is_off or not self._boot_id.exists():
                self._boot_id.write_text(f"{uuid.uuid4()}\n")
                shutil.rmtree(self.socket.parent, ignore_errors=True)
                self.off_marker.unlink(missing_ok=True)
                self._is_off = False
                self.cluster.switch.ip(f"link set {self.name} master {self.bridge}")
                self.heal()
            if not self.agent_pid():
                muster = self.cluster.binary("muster")
                agent = [muster, "agent", "--config", str(self.config), "--start-guard", "always"]
                boot = _BOOT.format(mounts=" && ".join(self._boot_commands()))
                command = self.namespace.command("unshare", "--mount", "--ipc", "sh", "-c", boot, self._boot_id, *agent)
                with self.log.open("ab") as log:
                    self._agent = subprocess.Popen(
                        command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment(), cwd="/"
                    )
        if wait:
            self.wait_ready()

    def halt(self) -> None:
        """Disconnects the host and stops its processes, so that none of them can react to the power cut."""
        with self.cluster.power_lock:
            if self.is_on and hasattr(self, "namespace"):
                self.cut()
                send_signal(self.namespace.pids(), signal.SIGSTOP)

    def kill(self) -> None:
        """Cuts the power."""
        with self.cluster.power_lock:
            if self.is_on and hasattr(self, "namespace"):
                self.halt()
                # A process that waits for a frozen file system cannot exit.
                self.thaw_disk()
                super().kill()
                self.off_marker.touch()

    def stop_agent(self) -> None:
        """Does the work of `systemctl stop muster`."""
        _terminate(self.agent_pid())

    def shut_down(self, target: str = "poweroff") -> str:
        """Stops the units in the order of systemd, and switches the host off. Returns the output of `handoff`."""
        output = self.handoff("leave", target)
        self.stop_agent()
        _terminate(self.guard_pid())
        self.kill()
        return output

    def reboot(self, boot_time: float) -> str:
        """Shuts down, stays off for so many seconds, and starts. `handoff return` is repeated until it succeeds."""
        output = self.shut_down("reboot")
        time.sleep(boot_time)
        self.start(wait=False)

        def has_returned() -> bool:
            self.handoff("return")
            return not self.is_drained_by_shutdown

        wait_for(self.socket.exists, f"the agent of {self.name}")
        wait_for(has_returned, f"the end of the drain of {self.name}", 180, HANDOFF_RESTART)
        return output

    @property
    def is_drained_by_shutdown(self) -> bool:
        """Whether `handoff return` has a drain to end."""
        return (self.data_dir / "handoff-drain").exists()

    def handoff(self, action: str, target: str = "poweroff") -> str:
        """Runs the script of `muster-handoff.service` while systemd starts `target`, and returns its output."""
        tools = self.dir / "bin"
        write_script(tools / "systemctl", _SYSTEMCTL.format(target=target, pid_file=self.socket.parent / "guard.pid"))
        musterctl = self.cluster.binary("musterctl")
        write_script(tools / "musterctl", f'#!/bin/sh\nexec "{musterctl}" --endpoint unix:{self.socket} "$@"\n')
        variables = [f"PATH={tools}:{os.environ['PATH']}", f"MUSTER_NODE__DATA_DIR={self.data_dir}"]
        command = ["env", *variables, "sh", str(self.cluster.dir / "deploy/handoff"), action]
        done = subprocess.run(command, capture_output=True, text=True, env=environment(), timeout=HANDOFF_TIMEOUT)
        return done.stdout + done.stderr

    @contextlib.contextmanager
    def delayed(self, delay_ms: int) -> Iterator[None]:
        """Delays the host's packets in each direction."""
        with delayed_bridge(self.cluster.switch, self.name, delay_ms, self.cluster.dir) as bridge:
            self._move_link(bridge)
            try:
                yield
            finally:
                self._move_link("sw0")

    def _move_link(self, bridge: str) -> None:
        with self.cluster.power_lock:
            self.bridge = bridge
            self.cluster.switch.ip(f"link set {self.name} master {bridge}")

    @contextlib.contextmanager
    def refused(self, port: int) -> Iterator[None]:
        """Resets the host's connections to a TCP port of other hosts, until the host loses its power."""
        table = f"inet port{port}"
        chain = f"add chain {table} out {{ type filter hook output priority 0; }}"
        with self.cluster.power_lock:
            self.run("nft", f"add table {table}; {chain}; add rule {table} out tcp dport {port} reject with tcp reset")
        try:
            yield
        finally:
            with self.cluster.power_lock:
                self.run("nft", f"delete table {table}", check=False)


def _terminate(pid: int | None) -> None:
    if pid:
        send_signal([pid], signal.SIGTERM)
        with contextlib.suppress(AssertionError):
            wait_for(lambda: not is_running(pid), "the process to exit", STOP_TIMEOUT)
        if is_running(pid):
            send_signal([pid], signal.SIGKILL)


class Site(Hosts):
    """The machines of one cluster. All files are in memory. `deploy` is the source of the shipped scripts."""

    nodes: Sequence[Machine]

    def __init__(self, deploy: Path) -> None:
        super().__init__(0, config=lambda node: f'[dns]\nlisten = "{node.ip}:{DNS_PORT}"')
        # The fence device switches hosts from another thread.
        self.power_lock = threading.RLock()
        self.nodes = [Machine(self, number) for number in range(1, HOSTS + 1)]
        self._deploy = deploy

    def _create_network(self) -> None:
        run("mount", "-t", "tmpfs", "-o", "mode=755", "none", self.dir)
        self._cleanup.callback(run, "umount", "--lazy", self.dir)
        shutil.copytree(self._deploy / "roles", self.dir / "deploy")
        shutil.copy(self._deploy / "systemd/handoff", self.dir / "deploy")
        for name in ("tablespace", "wal"):
            (self.dir / name).mkdir()
            shutil.chown(self.dir / name, "postgres")
        for machine in self.nodes:
            machine.create_disk()
        super()._create_network()

    def node(self, name: str) -> Machine:
        return {machine.name: machine for machine in self.nodes}[name]

    @contextlib.contextmanager
    def isolated(self, machine: Machine) -> Iterator[None]:
        """Drops the packets between a host and the other hosts. Clients still reach all of them."""
        table = "inet isolation"
        chain = f"add table {table}; add chain {table} in {{ type filter hook input priority 0; }}"
        peers = [each for each in self.nodes if each is not machine]
        with self.power_lock:
            machine.is_cut = True
            for receiver, senders in [(machine, peers), *((peer, [machine]) for peer in peers)]:
                addresses = ", ".join(sender.ip for sender in senders)
                receiver.run("nft", f"{chain}; add rule {table} in ip saddr {{ {addresses} }} drop")
        try:
            yield
        finally:
            with self.power_lock:
                for each in self.nodes:
                    # A host that has lost its power has no table.
                    each.run("nft", f"delete table {table}", check=False)
                machine.is_cut = not machine.is_on

    def cut_power(self, machines: Sequence[Machine]) -> None:
        """Cuts the power of several hosts at the same moment."""
        with self.power_lock:
            for machine in machines:
                machine.halt()
            for machine in machines:
                machine.kill()
