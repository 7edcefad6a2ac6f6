"""Volumes in the backup repository: `backup enable`, `service restore`, and a rebuild on new hosts."""

import subprocess

from cluster import environment
from ledger import POOL
from machines import HARNESS_IP, NAMESPACE, TIMEOUT, in_parallel, wait_for
from s3_store import S3Store

SERVICE = """
[[service]]
name = "files"
volume = [{ name = "data", size = "32MiB" }, { name = "empty", size = "32MiB" }]

[[service.task]]
name = "idle"
mounts = [{ volume = "data", path = "/srv/data" }, { volume = "empty", path = "/srv/empty" }]
exec.command = ["/bin/sleep", "infinity"]
"""
# Nothing is flushed, and the sparse file is larger than the volume.
FILL = """
echo first > file; chown 1234:77 file .; chmod 4750 file; chmod 2710 .
ln file hard; ln -s /nowhere soft; mkfifo pipe; truncate -s 33M sparse
python3 -c 'import os; os.setxattr("file", "user.note", b"kept")'
"""
DESCRIBE = """
cat file; stat -c '%N %F %u:%g %a %h %s %Y' . *; ls -A ../empty
python3 -c 'import os; print(os.getxattr("file", "user.note"))'
"""


def test_volumes_are_backed_up_tested_and_restored(lab, tmp_path):
    def inside(script, service="files", mounts="/srv"):
        [guest] = lab.running_on(service)
        return guest.run(f"cd /proc/$(pgrep --newest --exact sleep)/root{mounts}/data\n{script}")

    def wait_tested():
        def path():
            [row] = [row for row in lab.ctl("backup", "status")["services"] if row["service"] == "files"]
            assert (row["method"], row["condition"]) == ("volumes", "ok"), row
            return row["path"]

        return wait_for(path, "a tested backup")

    def stored():
        """Returns the data files and the staged directories in all pools."""
        find = f"find {POOL} -maxdepth 2 -name '*_data.*' -o -path '*/muster-restores/*'"
        return {(guest.name, path) for guest in lab.guests for path in guest.run(find).split()}

    def restore(*options):
        lab.run("--yes", "service", "restore", "files", *options)

    lab.clear()
    # The emulator translates a program at its first start, which can exceed the time limit of the store's test.
    in_parallel(lambda guest: guest.run("restic version; pgbackrest version"), lab.guests)
    lab.apply(SERVICE)
    original, old_copies = inside(FILL + DESCRIBE), stored()
    with S3Store(HARNESS_IP, f"/run/netns/{NAMESPACE}") as store:
        enable = lab.command("--yes", "--timeout", f"{TIMEOUT:g}s", *store.enable_arguments(tmp_path / "kit"))
        subprocess.run(enable, env={**environment(), **store.key.environment}, check=True)
        first_lineage = wait_tested()
        changed = inside(f"echo second > file; touch later\n{DESCRIBE}")

        restore()
        assert inside(DESCRIBE) == original
        assert stored() > old_copies
        assert not any(pool["unknown"] for pool in lab.ctl("volume", "list")["volume_pools"])
        assert wait_tested() != first_lineage

        restore("--rollback")
        assert inside(DESCRIBE) == changed
        restore("--finish")
        wait_for(lambda: stored() == old_copies, "the restored copies and the staged files to be deleted")

        wait_tested()
        restore("--as", "copy")
        assert inside(DESCRIBE, "copy", "/run/muster-copy") == changed

        # All hosts are replaced.
        lab.boot()
        store.move(f"/run/netns/{NAMESPACE}")
        lab.form(tmp_path / "kit")
        lab.ctl("recover", "finish", "--detach")
        wait_for(lambda: lab.running_on("files"), "the rebuilt service")
        assert inside(DESCRIBE) == changed
        wait_tested()
    # The repository would remain for the next case.
    lab.down()
