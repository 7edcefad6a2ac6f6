"""A backup of the lab's cluster, and the disaster recovery from it."""

import shutil
from pathlib import Path

from cluster import run
from lab import PORT, Lab
from machines import HARNESS_IP, in_parallel, wait_for
from support import binary


class Backup:
    """Creating this object saves the cluster's state in a directory."""

    def __init__(self, lab: Lab, directory: Path) -> None:
        self._lab, self._key, self._file = lab, str(directory / "key"), str(directory / "backup")
        recipient = run(binary("musterctl"), "--quiet", "snapshot", "keygen", self._key).stdout.strip()
        lab.run("snapshot", "save", self._file, "--recipient", recipient)

    def restore(self) -> None:
        """Deletes the voter's data, restores it from the backup, and makes all guests follow."""
        lab = self._lab
        lab.voter.kill()
        shutil.rmtree(lab.voter.dir / "data")
        source = ["--from", self._file, "--key", self._key]
        run(binary("muster"), "recover", "--config", lab.voter.config, *source, input="muster")
        lab.voter.start()
        create = ["-q", "token", "create", "--uses", str(len(lab.guests)), "--role", "worker"]
        token = wait_for(lambda: lab.run(*create).stdout, "the voter")
        wait_for(
            lambda: all(guest.execute("systemctl is-failed muster")[0] == 0 for guest in lab.guests),
            "the old agents to exit",
        )
        follow = f"muster recover --now --follow {HARNESS_IP}:{PORT}; sync"
        in_parallel(lambda guest: guest.run(follow, token), lab.guests)
        lab.ctl("recover", "finish", "--confirm-off", "v", "--detach")
