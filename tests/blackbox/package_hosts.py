"""Hosts that run this machine's Debian packages without systemd, and without changing the machine's files."""

import subprocess
from collections.abc import Sequence
from pathlib import Path

from cluster import environment, run
from hosts import Host, Hosts
from support import BIN_DIR, TIMEOUT, binary, missing, require_tool

# The arguments are the host's name, its socket, an empty directory for its changes, and the agent's command.
_BOOT = """
name=$1 socket=$2 changes=$3; shift 3
mount -t tmpfs -o mode=755 none "$changes"
for place in /dev /etc /var/lib /var/log /var/spool; do
    mkdir -p "$changes$place/upper" "$changes$place/work"
    mount -t overlay -o "lowerdir=$place,upperdir=$changes$place/upper,workdir=$changes$place/work" none "$place"
done
mount -t devpts none /dev/pts
mount -t tmpfs none /dev/shm
mount -t tmpfs -o mode=755 none /run
mount --make-rshared /
hostname "$name"
echo "127.0.0.1 localhost $name" > /etc/hosts
# HAProxy's unit mounts the journal's socket.
rm -f /dev/log; touch /dev/log
systemd-tmpfiles --create --prefix /run
mkdir /run/muster; ln -s "$socket" /run/muster/api.sock
exec "$@"
"""
# Without systemd no unit runs, so there is nothing to stop or restart.
_SYSTEMCTL = """systemctl() {
    case $1 in
        mask) [ "$2" != --now ] || shift; shift; command systemctl --root / mask "$@" ;;
        restart) ;;
        *) command systemctl "$@" ;;
    esac
}"""


class PackageHost(Host):
    """A host whose changes to /etc, /run and the packages' directories in /var are private. They end with its agent."""

    def start(self, wait: bool = True) -> None:
        changes = self.dir / "changes"
        changes.mkdir(exist_ok=True)
        agent = [binary("muster"), "agent", "--config", str(self.config), "--start-guard", "always"]
        boot = [
            "unshare",
            "--mount",
            "--ipc",
            "--uts",
            "sh",
            "-ec",
            _BOOT,
            "sh",
            self.name,
            str(self.socket),
            str(changes),
        ]
        command = self.namespace.command(*boot, *agent)
        with self.log.open("ab") as log:
            self._agent = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment(), cwd="/", umask=0o022
            )
        if wait:
            self.wait_ready()

    def shell(self, script: str) -> str:
        """Runs commands of the manual as root in the host's directory, and returns their output. They must succeed."""
        enter = ["nsenter", f"--target={self.agent_pid()}", "--mount", "--net", "--ipc", "--uts"]
        settings = f'umask 022; cd {self.dir}; export PATH="{BIN_DIR}:$PATH"'
        patience = f'musterctl() {{ command musterctl --timeout {TIMEOUT:g}s "$@"; }}'
        return run(*enter, "bash", "-ec", "\n".join([settings, patience, _SYSTEMCTL, script])).stdout


class PackageHosts(Hosts):
    """A cluster of `PackageHost`s. `programs` are the prerequisites of the test."""

    nodes: Sequence[PackageHost]

    def __init__(self, nodes: int, programs: Sequence[str]) -> None:
        for program in ("systemctl", "systemd-tmpfiles", *programs):
            require_tool(program)
        if "overlay" not in Path("/proc/filesystems").read_text().split():
            missing("the kernel has no overlay file system")
        super().__init__(0)
        # Tasks of other users read their files below this directory.
        self.dir.chmod(0o755)
        self.nodes = [PackageHost(self, number) for number in range(1, nodes + 1)]

    def logs(self) -> str:
        sections = [super().logs()]
        for name in self.run("--timeout", "5s", "-o", "name", "service", "list", check=False).stdout.split():
            tasks = self.run("--timeout", "5s", "service", "logs", name, "--tail", "40", check=False).stdout
            sections.append(f"==> {name} <==\n{tasks}")
        return "\n\n".join(sections)
