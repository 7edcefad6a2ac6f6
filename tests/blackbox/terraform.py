"""Builds the provider for Terraform and OpenTofu, and runs either program in a directory of its own."""

import contextlib
import json
import os
import subprocess
import tempfile
import zipfile
from pathlib import Path
from typing import Any

from cluster import environment, run
from hosts import Hosts
from support import REPOSITORY, TARGET_DIR, require_tool

SOURCE = REPOSITORY / "deploy/terraform/provider"
ADDRESS = "example.invalid/muster/muster"
# Seconds. It leaves room for a cold build on a busy machine.
GO_TIMEOUT = 1200


def go(*arguments: str | Path) -> str:
    """Runs `go` in the provider's directory, and returns its output."""
    command = [require_tool("go"), *arguments]
    done = subprocess.run(command, cwd=SOURCE, capture_output=True, text=True, timeout=GO_TIMEOUT)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


def program() -> str:
    """Returns the path of `tofu`, or of the program that MUSTER_TEST_TERRAFORM names."""
    return require_tool(os.environ.get("MUSTER_TEST_TERRAFORM", "tofu"))


def install() -> Path:
    """Installs the provider as the manual does, and returns the home directory that has it."""
    home = TARGET_DIR / "blackbox/terraform"
    platform = "_".join(go("env", "GOOS", "GOARCH").split())
    go("build", "-o", home / ".terraform.d/plugins" / ADDRESS / "0.1.0" / platform / "terraform-provider-muster")
    return home


class Workspace:
    """A root module with a local state. Its commands run in the client's namespace, which reaches no registry."""

    def __init__(self, hosts: Hosts, home: Path, token: str) -> None:
        self.hosts = hosts
        self.dir = Path(tempfile.mkdtemp(prefix="workspace-", dir=hosts.dir))
        self.variables = {
            "HOME": str(home),
            "CHECKPOINT_DISABLE": "1",
            "TF_CLI_CONFIG_FILE": os.devnull,
            "TF_INPUT": "0",
            "TF_CLI_ARGS": "-no-color",
            "NO_PROXY": "*",
            "MUSTER_URLS": " ".join(f"https://{node.address}" for node in hosts.nodes),
            "MUSTER_CACERT": str(hosts.dir / "ca.pem"),
            "MUSTER_API_TOKEN": token,
        }
        providers = {"terraform": {"required_providers": {"muster": {"source": ADDRESS}}}}
        (self.dir / "providers.tf.json").write_text(json.dumps(providers))
        self.run("init")

    def write(self, services: str, configuration: str = "") -> None:
        """Declares `muster_service_file.app` with this content, and the further blocks in `configuration`."""
        (self.dir / "app.toml").write_text(services)
        self.configure(f'resource "muster_service_file" "app" {{\ncontent = file("app.toml")\n}}\n{configuration}')

    def configure(self, configuration: str) -> None:
        """Replaces the module's blocks."""
        (self.dir / "main.tf").write_text(configuration)

    def run(self, *arguments: str, status: int = 0, **variables: str) -> str:
        """Runs a command that must exit with `status`, and returns its output without line breaks."""
        command = self.hosts.client.command(program(), f"-chdir={self.dir}", *arguments)
        done = run(*command, check=False, variables=self.variables | variables)
        print(f"$ tofu {' '.join(arguments)}\n{done.stdout}{done.stderr}")
        assert done.returncode == status, done.stdout + done.stderr
        return " ".join((done.stdout + done.stderr).split())

    def apply(self, *arguments: str, status: int = 0, **variables: str) -> str:
        """Plans and applies."""
        return self.run("apply", "-auto-approve", *arguments, status=status, **variables)

    def assert_empty_plan(self, **variables: str) -> None:
        """Checks that a plan has no changes."""
        self.run("plan", "-detailed-exitcode", status=0, **variables)

    def applying(self) -> contextlib.AbstractContextManager[subprocess.Popen[bytes]]:
        """Applies in the background, with the output in `apply.log`."""
        command = [program(), f"-chdir={self.dir}", "apply", "-auto-approve"]
        return self.hosts.client.background(command, self.dir / "apply.log", env=environment() | self.variables)

    def state(self) -> Any:
        """Returns the content of the state file."""
        return json.loads((self.dir / "terraform.tfstate").read_text())

    def stored_bytes(self) -> bytes:
        """Returns the content of all files in the directory, with plans unpacked."""
        content = b""
        for path in filter(Path.is_file, self.dir.iterdir()):
            content += path.read_bytes()
            if zipfile.is_zipfile(path):
                with zipfile.ZipFile(path) as archive:
                    content += b"".join(map(archive.read, archive.namelist()))
        return content
