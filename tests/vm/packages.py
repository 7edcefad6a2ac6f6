"""The Debian packages of the previous release and of the present programs."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from image import CACHE
from support import REPOSITORY, binary, newest_release, released_program

RELEASE = newest_release()


def old_package() -> Path:
    """Returns the previous release's package, built by that commit's scripts."""
    package = CACHE / f"muster-{RELEASE}.deb"
    if not package.exists():
        variables = {**os.environ, "BINARIES": str(released_program("muster").parent)}
        CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as source:
            archive = subprocess.check_output(["git", "-C", REPOSITORY, "archive", RELEASE])
            subprocess.run(["tar", "-C", source, "-x"], input=archive, check=True)
            script = Path(source, "deploy/packages/build")
            subprocess.run([script, "deb"], env=variables, stdout=subprocess.DEVNULL, check=True)
            next(Path(source, "target/packages").glob("*.deb")).rename(package)
    return package


def old_file(path: str) -> str:
    """Returns a file of the previous release's source."""
    return subprocess.check_output(["git", "-C", REPOSITORY, "show", f"{RELEASE}:{path}"], text=True)


def new_package(directory: Path) -> Path:
    """Returns the package in `MUSTER_VM_PACKAGE`, or else builds one in a directory from the present programs."""
    if given := os.environ.get("MUSTER_VM_PACKAGE"):
        return REPOSITORY / given
    root = directory / "root"
    # The revision makes it an upgrade even if the version is still that of the release.
    variables = {**os.environ, "BINARIES": str(Path(binary("muster")).parent), "DESTDIR": str(root), "REVISION": "2"}
    subprocess.run([REPOSITORY / "deploy/install.sh"], env=variables, stdout=subprocess.DEVNULL, check=True)
    shutil.copy(REPOSITORY / "deploy/packages/host", root / "usr/lib/muster/package")
    subprocess.run(["strip", *(root / "usr/bin").iterdir()], check=True)
    subprocess.run([REPOSITORY / "deploy/packages/build-deb", root, directory], env=variables, check=True)
    return next(directory.glob("*.deb"))
