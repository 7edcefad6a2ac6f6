"""An operator who runs `musterctl` outside the guests, and reaches them through SSH."""

import json
import subprocess
from pathlib import Path
from typing import Any

from cluster import environment
from installation import Installation, passed
from machines import TIMEOUT, Guest, in_parallel, wait_for
from ssh_hosts import Operator

# Seconds for a step in which the guests take turns.
STEP_LIMIT = 6 * TIMEOUT


def admit(operator: Operator, cluster: Installation) -> None:
    """Starts sshd on the guests, and exchanges keys with the operator."""

    def start_sshd(guest: Guest) -> str:
        guest.write("/root/.ssh/authorized_keys", operator.key.with_suffix(".pub").read_text())
        # PAM would slow down each login.
        guest.write("/etc/ssh/sshd_config.d/vm.conf", "UsePAM no\n")
        guest.run("systemctl enable --now ssh")
        return f"{guest.ip} {guest.run('cat /etc/ssh/ssh_host_ed25519_key.pub')}"

    operator.known_hosts.write_text("".join(in_parallel(start_sshd, cluster.guests)))


def operate(operator: Operator, *arguments: str | Path, input: str = "") -> None:
    """Runs a command with its progress on the terminal."""
    command = operator.command("--yes", "--timeout", f"{STEP_LIMIT:g}s", *arguments)
    passed(f"musterctl {' '.join(map(str, arguments))}")
    variables = environment() | operator.variables
    subprocess.run(command, input=input, text=True, env=variables, timeout=STEP_LIMIT, check=True)


def backups(operator: Operator) -> dict[str, Any]:
    """Returns the rows of `backup status`, by service."""
    output = operator.run("-o", "json", "--timeout", f"{TIMEOUT:g}s", "backup", "status").stdout
    return {row["service"]: row for row in json.loads(output)["services"]}


def wait_for_tested_backups(operator: Operator, *services: str) -> None:
    """Waits until each service has a backup that has passed its restore test."""

    def are_tested() -> bool:
        rows = backups(operator)
        assert all(rows[service]["condition"] == "ok" for service in services), rows
        return True

    wait_for(are_tested, "tested backups", STEP_LIMIT)
