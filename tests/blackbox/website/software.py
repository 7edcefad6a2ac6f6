"""The versions of Muster to measure, and the installation of the site's programs."""

import fcntl
import subprocess
from dataclasses import dataclass
from pathlib import Path

from campaign.blackout import can_suspend
from cluster import run
from hosts import require_namespaces
from postgres_disks import BIN
from support import BIN_DIR, RELEASES, REPOSITORY, binary, missing, released_program, require_tool

SOURCE = Path(__file__).resolve().parent
# The user www-data runs these programs, and may have no access to the clone.
VENV = Path("/var/tmp/muster-website")


@dataclass(frozen=True)
class Version:
    """The programs and the shipped scripts of one version of Muster."""

    name: str
    bin_dir: Path
    deploy: Path
    # The release from which an upgrade to this version starts.
    predecessor: str | None


def current() -> Version:
    """Returns the programs under test, with the scripts of the working tree."""
    name = run(binary("muster"), "--version").stdout.split()[-1]
    return Version(name, BIN_DIR, REPOSITORY / "deploy", list(RELEASES)[-1])


def released(name: str, scratch: Path) -> Version:
    """Returns a release, whose scripts are extracted from Git into `scratch`."""
    commit, names = RELEASES[name], [None, *RELEASES]
    run("git", "-C", REPOSITORY, "archive", f"--prefix={name}/", "-o", scratch / "deploy.tar", commit, "deploy")
    run("tar", "-C", scratch, "-xf", scratch / "deploy.tar")
    programs = released_program("muster").parent
    return Version(name, programs, scratch / name / "deploy", names[names.index(name) - 1])


def require_programs() -> None:
    """Checks for root and the Debian packages."""
    require_namespaces()
    for tool in (str(BIN / "postgres"), "pgbackrest", "pgbouncer", "redis-server", "haproxy", "nft", "mkfs.ext4"):
        require_tool(tool)
    if not Path("/dev/loop-control").exists():
        missing("loop devices are not available")
    if not can_suspend():
        missing("suspension needs a writable cgroup v2")


def install_python_packages() -> None:
    """Installs Wagtail, gunicorn and Celery. A copy of the requirements marks a complete installation."""
    requirements, marker = SOURCE / "requirements.txt", VENV / "installed"
    with open("/run/muster-website.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not marker.exists() or marker.read_text() != requirements.read_text():
            print(f"installing the site's Python packages in {VENV}", flush=True)
            run("/usr/bin/python3", "-m", "venv", "--clear", VENV)
            subprocess.run([VENV / "bin/pip", "install", "--quiet", "--requirement", requirements], check=True)
            marker.write_text(requirements.read_text())
