"""Observes a cluster as a script does, with one version of `musterctl`."""

import http.client
import json
import shlex
import ssl
import subprocess
from dataclasses import dataclass
from typing import Any

from api_support import Api
from cluster import run
from compatibility import text
from compatibility.comparison import ABSENT, ANY
from compatibility.documents import is_disturbed, normalize, shape
from support import TIMEOUT


@dataclass
class Client:
    """A program and the agent n1. With `is_mixed`, the program is not of the agent's version."""

    api: Api
    musterctl: str
    is_mixed: bool = False

    def observe(self, request: str) -> Any:
        """Returns the observation of `GET PATH`, `event KIND...`, or a `musterctl` command line."""
        verb, *operands = shlex.split(request)
        if verb == "event":
            return self._events(operands)
        if verb != "GET":
            return self._command([verb, *operands])
        if self.is_mixed:
            return ANY
        if operands == ["/metrics"]:
            return text.metrics(self.api.cluster.nodes[0].get("/metrics"))
        status, document = self.get(operands[0])
        return {"status": status, "json": _verdict(document)}

    def change(self, command: str) -> dict[str, Any]:
        """Runs a command that changes the cluster. It cannot be repeated, so only the types of its output count."""
        done = self._run("-o", "json", *shlex.split(command))
        return {"exit": done.returncode, "json": shape(_parse(done.stdout))}

    def is_disturbed(self) -> bool:
        """Tells whether the verdict of `check` is exempt from the comparison, because of a problem of the machine."""
        return is_disturbed(_parse(self._run("-o", "json", "check", "--stale").stdout))

    def get(self, path: str) -> tuple[int, Any]:
        """Returns the status and the body of a response of the HTTP API."""
        context = ssl.create_default_context(cafile=self.api.ca)
        connection = http.client.HTTPSConnection(self.api.cluster.nodes[0].address, timeout=TIMEOUT, context=context)
        try:
            connection.request("GET", path, headers={"Authorization": f"Bearer {self.api.token}"})
            response = connection.getresponse()
            return response.status, _parse(response.read().decode())
        finally:
            connection.close()

    def _run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        cluster = self.api.cluster
        target = [] if "--context" in arguments else ["--endpoint", f"unix:{cluster.nodes[0].socket}"]
        # Files are named relative to the cluster's directory.
        return run("env", "-C", cluster.dir, self.musterctl, *target, *arguments, check=False)

    def _command(self, arguments: list[str]) -> dict[str, Any]:
        done = self._run("-o", "json", *arguments)
        document = _parse(done.stdout)
        errors = [_parse(line) for line in done.stderr.splitlines() if line.startswith('{"error"')]
        found = {"exit": done.returncode, "json": _verdict(document), "stderr": normalize(errors)}
        for form in ("table", "wide"):
            if self.is_mixed or is_disturbed(document):
                found[form] = ANY
            elif done.stdout and (form == "table" or found["table"]):
                found[form] = text.tables(self._run("-o", form, *arguments).stdout)
        return found | {"exit": ANY} if is_disturbed(document) else found

    def _events(self, kinds: list[str]) -> dict[str, Any]:
        """Returns the types of the fields of the last event of each kind. Their number and order depend on timing."""
        events = {}
        for line in self._run("-o", "json", "events", "--limit", "10000").stdout.splitlines():
            event = json.loads(line)
            events[event["kind"]] = _types(event) | {"fields": _types(event["fields"])}
        return {kind: events.get(kind, ABSENT) for kind in kinds}


def _types(record: dict[str, Any]) -> dict[str, Any]:
    return {key: value if key == "cause" else type(value).__name__ for key, value in record.items()}


def _parse(output: str) -> Any:
    try:
        return json.loads(output)
    except ValueError:
        return "<not JSON>" if output else None


def _verdict(document: Any) -> Any:
    found = normalize(document)
    return found | {"items": ANY, "changes": ANY} if is_disturbed(document) and "items" in found else found
