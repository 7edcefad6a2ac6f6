"""A Debian host that runs systemd, booted by `tests/packages/hosts`."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support import REPOSITORY, missing, require_tool

HOSTS = REPOSITORY / "tests/packages/hosts"
DIRECTORY = Path(os.environ.get("HOSTS_DIR", "/var/tmp/muster-units"))
ROOT = DIRECTORY / "h1"
# Seconds. The first run installs Debian.
LIMIT = 900


def hosts(*arguments: str) -> str:
    """Runs the script that manages the host, and returns its output."""
    environment = {**os.environ, "HOSTS_DIR": str(DIRECTORY), "HOSTS_TAG": "mu"}
    done = subprocess.run(
        [HOSTS, *arguments], env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=LIMIT
    )
    assert done.returncode == 0, f"{arguments[-1]}\nexited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout


def shell(script: str) -> str:
    """Runs a script on the host as root. It must succeed."""
    return hosts("in", "h1", f"set -e\n{script}")


@contextmanager
def booted() -> Iterator[None]:
    """Boots the host with a new disk, and removes it on exit."""
    if os.geteuid() != 0:
        missing("booting a host needs root")
    require_tool("systemd-nspawn")
    require_tool("debootstrap")
    try:
        hosts("up", "1")
        yield
    finally:
        hosts("down")
