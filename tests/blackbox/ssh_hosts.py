"""Hosts with sshd for `musterctl setup`, and the operator's computer from which it runs."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from cluster import environment, run
from support import (
    BIN_DIR,
    REPOSITORY,
    background,
    binary,
    missing,
    newest_release,
    released_program,
    require_tool,
    wait_for,
)
from systemd_host import DIRECTORY, LIMIT, TAG, booted, hosts, shell

# PID 1 of a light host. It has private copies of the directories that `setup` changes. strace records every
# command line that arrives through sshd. The agent starts once its unit is enabled. Without a directory of programs,
# the host has no package and no apt source, and `setup` can install Muster.
LIGHT_HOST = """set -e
hostname "$1"
mount -t tmpfs tmpfs /run
cp /var/lib/dpkg/status /run/status
mount -t tmpfs -o size=4G,mode=755 tmpfs /var/lib
install -D /run/status /var/lib/dpkg/status
! id postgres || install -d -o postgres /var/lib/postgresql
for user in redis mysql; do ! id $user || install -d -o $user /var/lib/$user; done
overlay() {
    mkdir /run/$1 /run/$1.work
    mount -t overlay -o lowerdir=/$1,upperdir=/run/$1,workdir=/run/$1.work overlay /$1
}
mkdir -p /run/sshd /run/systemd/system
overlay etc
rm -rf /etc/muster
if [ -z "$3" ]; then
    overlay usr
    for directory in /var/cache /var/log /etc/apt /etc/dpkg; do mount -t tmpfs tmpfs $directory; done
    mkdir -p /var/lib/dpkg/updates /var/lib/dpkg/info /var/lib/apt/lists /var/cache/apt/archives /var/log/apt
    : >/var/lib/dpkg/status
    rm -f /usr/sbin/policy-rc.d
fi
mount -t tmpfs tmpfs /usr/local/sbin
ln -s ${3:+"$3/muster" "$3/musterctl"} "$2/systemctl" /usr/local/sbin
strace -f --seccomp-bpf -qq -e trace=execve -e signal=none -s 9999 -o "$2/$1.commands" \
    /usr/sbin/sshd -D -e -f "$2/sshd_config" &
while :; do
    until [ -e /run/start ]; do sleep 0.1; done
    PATH=/usr/local/sbin:$PATH muster agent &
    echo $! >/run/agent.pid
    rm /run/start
    wait $! || true
    rm /run/agent.pid
done
"""
SYSTEMCTL = """#!/bin/sh
case $* in
--version) echo systemd 252 ;;
list-unit-files*)
    [ ! -e /run/overloaded ] || exit 1
    states() { [ ! -e /run/enabled ] || echo muster.service enabled; [ ! -e /run/masked ] || cat /run/masked; }
    for unit; do states | grep "^$unit " || true; done ;;
"--quiet mask "*) echo "$3 masked" >>/run/masked ;;
enable*muster.service*) [ -e /run/enabled ] || touch /run/enabled /run/start ;;
daemon-reload) ;;
list-units*) [ ! -e /run/agent.pid ] || echo muster.service ;;
*"is-active muster.service") [ -e /run/agent.pid ] && echo active ;;
*"is-active muster-guard.service") [ -e /run/muster/guard.pid ] && echo active ;;
*"MainPID muster.service") cat /run/agent.pid ;;
*"MainPID muster-guard.service") cat /run/muster/guard.pid ;;
"reload muster-guard.service") muster guard --upgrade --run-dir /run/muster ;;
"restart muster.service")
    [ ! -e /run/agent.pid ] || kill "$(cat /run/agent.pid)"
    while [ -e /run/agent.pid ]; do sleep 0.1; done
    touch /run/start
    while [ -e /run/start ]; do sleep 0.1; done
    until musterctl --stale --timeout 1s node list >/dev/null 2>&1; do [ -e /run/agent.pid ] || exit; sleep 0.1; done ;;
*) exit 1 ;;
esac
"""
# The packages that the mirror of the hosts with systemd has, with their dependencies.
MIRRORED = "haproxy ca-certificates postgresql pgbackrest restic wireguard-tools wireguard-go"


class Operator:
    """A user with an SSH key, whose ssh configuration would accept any host key."""

    def __init__(self, home: Path, namespace: str, user: str) -> None:
        self.home, self.namespace = home, namespace
        self.variables: dict[str, str] = {}
        self.key, self.known_hosts, self.commands = home / "key", home / "known_hosts", home / "ssh.commands"
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.key)
        settings = f"User {user}\nIdentityFile {self.key}\nUserKnownHostsFile {self.known_hosts}\n"
        (home / "config").write_text(settings + "StrictHostKeyChecking no\n")
        (home / ".ssh").mkdir()
        # ssh does not look for its configuration in HOME.
        ssh = f'printf "%s\\n" "$*" >>{self.commands}\nexec {require_tool("ssh")} -F {home}/config "$@"\n'
        (home / "ssh").write_text(f"#!/bin/sh\n{ssh}")
        (home / "ssh").chmod(0o755)

    def trust(self, address: str, public_key: Path) -> None:
        with self.known_hosts.open("a") as file:
            file.write(f"{address} {public_key.read_text()}")

    def ssh(self, address: str, command: str) -> str:
        """Runs a command on a host, and returns its output."""
        return run("nsenter", f"--net=/run/netns/{self.namespace}", self.home / "ssh", address, command).stdout

    def command(self, *arguments: str | Path) -> list[str]:
        """Returns the command line that runs musterctl on this user's computer."""
        variables = [f"HOME={self.home}", f"PATH={self.home}:{os.environ['PATH']}"]
        enter = ["nsenter", f"--net=/run/netns/{self.namespace}"]
        return [*enter, "env", *variables, binary("musterctl"), *map(str, arguments)]

    def run(self, *arguments: str | Path, input: str = "", status: int = 0) -> subprocess.CompletedProcess[str]:
        """Runs musterctl, which must exit with this status."""
        command, variables = self.command(*arguments), {**environment(), **self.variables}
        done = subprocess.run(command, input=input, capture_output=True, text=True, env=variables, timeout=LIMIT)
        assert done.returncode == status, f"{arguments} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
        return done


@contextmanager
def light_hosts(names: tuple[str, str] = ("h1", "h2"), bare: bool = False) -> Iterator[Operator]:
    """Runs two hosts at 10.0.0.1 and 10.0.0.2, with Muster, this machine's packages and a script in place of systemd.

    The operator is on the network of the first, and has yet to trust the key of both hosts, `host_key.pub`.
    `bare` hosts lack Muster, and accept a `light_package`.
    """
    if os.geteuid() != 0:
        missing("the hosts need root")
    for tool in ("/usr/sbin/sshd", "strace"):
        require_tool(tool)
    first, second = (f"muster-ssh-{os.getpid()}-{number}" for number in (1, 2))
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/tmp")))
        operator = Operator(home, first, "root")
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", home / "host_key")
        settings = f"HostKey {home}/host_key\nAuthorizedKeysFile {operator.key}.pub\nStrictModes no\n"
        # The login scripts of this machine must not run.
        (home / "sshd_config").write_text(f"{settings}SetEnv HOME=/run\n")
        (home / "systemctl").write_text(SYSTEMCTL)
        (home / "systemctl").chmod(0o755)
        for namespace in (first, second):
            run("ip", "netns", "add", namespace)
            stack.callback(run, "ip", "netns", "delete", namespace)
        run("ip", "-n", first, "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", second)
        for number, name, namespace in zip((1, 2), names, (first, second), strict=True):
            setting = f"address add 10.0.0.{number}/24 dev eth0\nlink set eth0 up\nlink set lo up\n"
            run("ip", "-n", namespace, "-batch", "-", input=setting)
            unshare = ["unshare", "--uts", "--ipc", "--pid", "--mount-proc", "--kill-child"]
            boot = ["sh", "-c", LIGHT_HOST, "init", name, str(home), "" if bare else str(BIN_DIR)]
            command = ["ip", "netns", "exec", namespace, *unshare, *boot]
            stack.enter_context(background(command, home / f"{name}.log", env=environment()))
        logs = [home / f"{name}.log" for name in names]
        wait_for(lambda: all("Server listening" in log.read_text() for log in logs), "sshd")
        try:
            yield operator
        finally:
            print(*(log.read_text() for log in logs), sep="\n")


def light_package(directory: Path, programs: Path, feature_level: int | None = None) -> Path:
    """Packs links to these programs, and the script that restarts them, as version 0.4.0-1."""
    root, architecture = directory / "package", run("dpkg", "--print-architecture").stdout.strip()
    for name in ("DEBIAN", "usr/bin", "usr/lib/muster"):
        (root / name).mkdir(mode=0o755, parents=True)
    for name in ("muster", "musterctl"):
        (root / "usr/bin" / name).symlink_to(binary(name, programs))
    (root / "usr/lib/muster/build").write_text(str(programs))
    shutil.copy(REPOSITORY / "deploy/packages/host", root / "usr/lib/muster/package")
    fields = f"Package: muster\nVersion: 0.4.0-1\nArchitecture: {architecture}\nMaintainer: test\nDescription: test\n"
    (root / "DEBIAN/control").write_text(fields + (f"Muster-Feature-Level: {feature_level}\n" if feature_level else ""))
    (root / "DEBIAN/postinst").write_text("#!/bin/sh\n/usr/lib/muster/package installed\n")
    run("sh", "-ec", 'cd "$0"; chmod 755 DEBIAN/postinst; md5sum usr/lib/muster/* >DEBIAN/md5sums', root)
    run("dpkg-deb", "--build", root, directory)
    return next(directory.glob("muster_*.deb"))


def build_released_package(directory: Path) -> Path:
    """Packs the newest release as a .deb, with its own units and scripts."""
    source = directory / "source"
    source.mkdir(parents=True)
    run("git", "-C", REPOSITORY, "archive", "--output", directory / "source.tar", newest_release())
    run("tar", "-C", source, "-xf", directory / "source.tar")
    return build_package(directory, source, released_program("muster").parent)


def build_package(directory: Path, source: Path = REPOSITORY, programs: Path = BIN_DIR) -> Path:
    """Packs programs as a .deb, by default those under test."""
    root = directory / "package"
    run("env", f"BINARIES={programs}", f"DESTDIR={root}", source / "deploy/install.sh")
    shutil.copy(source / "deploy/packages/host", root / "usr/lib/muster/package")
    run("strip", *(root / "usr/bin").iterdir())
    run("env", "DPKG_DEB_COMPRESSOR_LEVEL=0", source / "deploy/packages/build-deb", root, directory)
    return next(directory.glob("muster_*.deb"))


def mirror(packages: str = MIRRORED) -> Path:
    """Returns an apt repository with these packages, which is kept for later runs."""
    suite = os.environ.get("HOSTS_SUITE", "bookworm")
    directory = DIRECTORY / f"mirror-{suite}-{'+'.join(packages.split())}"
    if not directory.exists():
        hosts("base")
        with tempfile.TemporaryDirectory(dir=DIRECTORY) as work:
            download = f"apt-get update -qq; apt-get install -y -qq --no-install-recommends --download-only {packages}"
            script = f"""cp -a ../base-{suite} root; cp /etc/resolv.conf root/etc; chroot root sh -ec '{download}'
                cd root/var/cache/apt/archives; rm -r lock partial; dpkg-scanpackages . >Packages"""
            subprocess.run(["sh", "-ec", script], cwd=work, check=True, timeout=LIMIT)
            (Path(work) / "root/var/cache/apt/archives").rename(directory)
    return directory


@contextmanager
def debian_hosts(names: Sequence[str], packages: str = MIRRORED) -> Iterator[Operator]:
    """Boots new Debian hosts with systemd, a mirror, and the user admin, who may use sudo."""
    with booted(len(names)), tempfile.TemporaryDirectory(dir="/tmp") as home:
        operator, repository = Operator(Path(home), f"{TAG}-operator", "admin"), mirror(packages)
        for number, name in enumerate(names, 1):
            root = DIRECTORY / name
            run("cp", "-al", repository, root / "srv/mirror")
            (root / "etc/apt/sources.list").write_text("deb [trusted=yes] file:/srv/mirror ./\n")
            (root / "etc/sudoers.d/admin").write_text("admin ALL=(ALL) NOPASSWD: ALL\n")
            shell("useradd --create-home admin; mkdir ~admin/.ssh; rm -rf /var/lib/apt/lists/*", name)
            shutil.copy(f"{operator.key}.pub", root / "home/admin/.ssh/authorized_keys")
            operator.trust(f"10.0.0.{number}", root / "etc/ssh/ssh_host_ed25519_key.pub")
        yield operator
