"""Guests with User-mode Linux. They have their own kernel, but their programs run without emulation."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from image import HERE, Image
from machines import MEMORY_MIB, Guest
from support import require_tool

MODULES = "/usr/lib/uml/modules"
# The kernel passes its unknown argument "guest" to init as a variable. The image's journal writes to hvc0.
INIT = """#!/busybox sh
for n in 0 1; do /busybox ip address add "10.0.$n.$guest/24" dev "eth$n"; /busybox ip link set "eth$n" up; done
/busybox mount -t devtmpfs dev /dev
/busybox ln -s tty0 /dev/hvc0
/busybox mount -t ext4 /dev/ubda /root
/busybox mount -t hostfs -o ro none /root/usr/lib/modules
/busybox cp /ignore_dontfork.so /root/usr/lib
unit=/root/etc/systemd/system/muster-guard.service.d
/busybox mkdir -p $unit
/busybox printf '[Service]\\nEnvironment=LD_PRELOAD=/usr/lib/ignore_dontfork.so\\n' >$unit/user-mode.conf
exec /busybox switch_root /root /sbin/init
"""


class UserModeGuest(Guest):
    """A guest without a second disk, a watchdog, pauses or disk images."""

    def create_disks(self, image: Image) -> None:
        """Writes the initramfs. The kernel creates the overlay of the root disk at its first boot."""
        (self.dir / "root.img").symlink_to(image.root)
        with tempfile.TemporaryDirectory() as temporary:
            shutil.copy(require_tool("busybox"), temporary)
            Path(temporary, "init").write_text(INIT)
            compiler = [require_tool("cc"), "-Wall", "-Werror", "-shared", "-fPIC", "-o", "ignore_dontfork.so"]
            subprocess.run([*compiler, HERE / "ignore_dontfork.c"], cwd=temporary, check=True)
            script = "mkdir dev root; chmod +x init; find . | ./busybox cpio -o -H newc"
            packed = subprocess.run(["sh", "-ec", script], cwd=temporary, capture_output=True, check=True)
        (self.dir / "initramfs").write_bytes(packed.stdout)

    def start(self, arguments: str) -> None:
        """Starts the kernel, which outlives this process."""
        # Each system call switches between two processes of this machine, which is much faster on one CPU.
        cpus = sorted(os.sched_getaffinity(0))
        command = f"""
            taskset --cpu-list {cpus[self.number % len(cpus)]} {require_tool("linux.uml")}
            mem={MEMORY_MIB}M initrd={self.dir}/initramfs ubda={self.dir}/root.cow,{self.dir}/root.img
            uml_dir={self.dir} hostfs={MODULES} con=null con0=null,fd:1 {arguments}
        """.split()
        command += [f"eth{n}=tuntap,{self.name}-{n},{self._mac(n)}" for n in (0, 1)]
        with self.console.open("ab") as log:
            kernel = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        (self.dir / "pid").write_text(str(kernel.pid))
