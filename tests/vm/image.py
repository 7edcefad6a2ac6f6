"""Builds and caches the guests' disk image: Debian 12 with its own kernel. The image does not contain Muster."""

import fcntl
import hashlib
import os
import shutil
import struct
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
CACHE = Path(os.environ.get("VM_CACHE", "/var/tmp/muster-vm-image"))
PACKAGES = [
    "systemd systemd-sysv udev dbus kmod iproute2 procps busybox-static python3 curl linux-image-amd64",
    "drbd-utils lvm2 e2fsprogs xfsprogs sqlite3 restic pgbackrest",
    "openssh-server ca-certificates postgresql-15 haproxy redis-server",
    "podman crun docker.io iptables",
    "pacemaker pacemaker-cli-utils corosync resource-agents psmisc",
]
BOOT_MODULES = "virtio_pci virtio_console virtio_blk virtio_net virtio_rng i6300esb crc32c_generic ext4"
ROOT_BYTES = 8 << 30


@dataclass(frozen=True)
class Image:
    """The files from which a guest boots."""

    kernel: Path
    initramfs: Path
    root: Path

    def write_overlay(self, path: Path) -> None:
        """Creates an empty qcow2 file that is backed by the root disk, without depending on `qemu-img`."""
        cluster, backing = 1 << 16, bytes(self.root)
        backing_format = struct.pack(">II8s8x", 0xE2792ACA, 3, b"raw")
        l1_entries = ROOT_BYTES // (cluster * cluster // 8)
        fields = (b"QFI\xfb", 2, 72 + len(backing_format), len(backing), 16, ROOT_BYTES, 0, l1_entries)
        header = struct.pack(">4sIQIIQIIQQI12x", *fields, 3 * cluster, cluster, 1) + backing_format + backing
        # One cluster each: the header, the refcount table, its only block, and the L1 table.
        clusters = [header, struct.pack(">Q", 2 * cluster), struct.pack(">4H", 1, 1, 1, 1), b""]
        path.write_bytes(b"".join(each.ljust(cluster, b"\0") for each in clusters))


def build() -> Image:
    """Returns the image, and builds it if its inputs have changed. That needs a Debian mirror and a few minutes."""
    inputs = [Path(__file__), HERE / "guest/configure", HERE / "guest/shell_server.py"]
    directory = CACHE / f"image-{_digest(b''.join(path.read_bytes() for path in inputs))}"
    image = Image(directory / "vmlinuz", directory / "initramfs", directory / "root.img")
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not image.root.exists():
            print(f"building the guests' image; see {CACHE / 'log'}", file=sys.stderr)
            (CACHE / "log").write_text("")
            _fresh_directory(directory)
            tree = _install_debian()
            shutil.copy(HERE / "guest/shell_server.py", tree / "usr/local/sbin")
            _in_tree(tree, (HERE / "guest/configure").read_text())
            shutil.copy(next(tree.glob("boot/vmlinuz-*")), image.kernel)
            _write_initramfs(tree, image.initramfs)
            partial = directory / "partial.img"
            _run("mke2fs", "-q", "-t", "ext4", "-E", "lazy_itable_init=0", "-d", tree, partial, f"{ROOT_BYTES >> 20}M")
            partial.rename(image.root)
    return image


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:12]


def _fresh_directory(path: Path) -> None:
    """Creates `KIND-DIGEST`, and deletes the other directories of that kind."""
    for old in CACHE.glob(f"{path.name.split('-')[0]}-*"):
        shutil.rmtree(old)
    path.mkdir()


def _run(*command: str | Path) -> None:
    with (CACHE / "log").open("a") as log:
        status = subprocess.call(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    if status != 0:
        raise RuntimeError(f"{command[0]} exited with {status}:\n{(CACHE / 'log').read_text()[-3000:]}")


def _in_tree(tree: Path, script: str) -> None:
    enter = 'mount -t proc proc "$1/proc" && DEBIAN_FRONTEND=noninteractive exec chroot "$1" sh -ec "$2"'
    _run("unshare", "--mount", "sh", "-c", enter, "sh", tree, script)


def _install_debian() -> Path:
    packages = " ".join(PACKAGES)
    directory = CACHE / f"debian-{_digest(packages.encode())}"
    tree = directory / "tree"
    if not (directory / "complete").exists():
        _fresh_directory(directory)
        _run("debootstrap", "--variant=minbase", "bookworm", tree)
        _in_tree(
            tree,
            f"""
            printf '#!/bin/sh\\nexit 101\\n' > /usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d
            printf 'force-unsafe-io\\npath-exclude /usr/share/doc/*\\n' > /etc/dpkg/dpkg.cfg.d/vm
            dpkg-divert --rename /usr/sbin/update-initramfs; ln -s /bin/true /usr/sbin/update-initramfs
            mkdir -p /etc/postgresql-common/createcluster.d
            echo 'create_main_cluster = false' > /etc/postgresql-common/createcluster.d/vm.conf
            apt-get update -qq; apt-get install -y -qq --no-install-recommends {packages}; apt-get clean
            """,
        )
        (directory / "complete").touch()
    return tree


def _write_initramfs(tree: Path, path: Path) -> None:
    """Debian's initramfs takes minutes under emulation. This one only loads drivers and sets the addresses."""
    version = next((tree / "lib/modules").iterdir()).name
    # The kernel passes its unknown argument "guest" to init as a variable.
    init = """#!/busybox sh
        for module in $(/busybox cat /modules); do /busybox insmod "/${module##*/}"; done
        for n in 0 1; do /busybox ip address add "10.0.$n.$guest/24" dev "eth$n"; /busybox ip link set "eth$n" up; done
        /busybox mount -t devtmpfs dev /dev
        /busybox mount -t ext4 /dev/vda /root
        exec /busybox switch_root /root /sbin/init
    """
    _in_tree(
        tree,
        f"""
        rm -rf /tmp/initramfs; mkdir -p /tmp/initramfs/dev /tmp/initramfs/root; cd /tmp/initramfs
        modprobe -S {version} -a --show-depends {BOOT_MODULES} |
            awk '$1 == "insmod" && !/crc32c-intel/ && !seen[$2]++ {{ print $2 }}' > modules
        cp /bin/busybox $(cat modules) .
        printf %s '{init}' > init; chmod +x init
        find . | ./busybox cpio -o -H newc > /initramfs; rm -r /tmp/initramfs
        """,
    )
    shutil.move(tree / "initramfs", path)
