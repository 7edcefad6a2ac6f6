"""Tasks of which at most one may run. Each appends lines to a file that all hosts share.

The order of the lines is the order of the writes, so a line of one run after a line of a later run proves an overlap
without any clock.
"""

import json
import time
from pathlib import Path
from typing import NamedTuple

from campaign.story import Story

JOB_PERIOD = 5
# `read -t` waits without starting a process.
_SCRIPT = """exec 3<> <(:)
for ((line = 0; line != {lines}; line++)); do
    now=$EPOCHREALTIME
    echo "${{run:=$now}} $MUSTER_NODE $MUSTER_GENERATION ${{MUSTER_RUN_SCHEDULED:--}} $now" >>{path}
    read -rt 0.1 -u 3
done
exit 0
"""


class Run(NamedTuple):
    """One process of the task. `tick` is `-` unless it belongs to a job."""

    started: str
    node: str
    token: int
    tick: str

    def __str__(self) -> str:
        started = time.strftime("%H:%M:%S", time.gmtime(float(self.started)))
        return f"the run on {self.node} with token {self.token} (started {started})"


class Holder:
    """Checks the lines of one task. Like a `Writer`, it has the time of its last success."""

    def __init__(self, name: str, directory: Path, story: Story) -> None:
        self.name = name
        self.path = directory / f"{name}.stamps"
        self.path.touch()
        self.last_success = time.monotonic()
        self.error = "the task does not run"
        self._story = story
        self._offset = 0
        self._runs: list[Run] = []
        self._overlapping: set[Run] = set()

    @property
    def run(self) -> Run | None:
        """The latest run."""
        return self._runs[-1] if self._runs else None

    @property
    def node(self) -> str | None:
        """The node of the latest run."""
        return self._runs[-1].node if self._runs else None

    def task(self, lines: int = -1, keys: str = "") -> str:
        """Returns the tables of a task that writes ten lines a second, for ever by default."""
        command = json.dumps(["/bin/bash", "-c", _SCRIPT.format(lines=lines, path=self.path)])
        return f'[[service.task]]\nname = "{self.name}"\n{keys}\n[service.task.exec]\ncommand = {command}\n'

    def read(self) -> None:
        """Checks the lines that were added since the last call."""
        with self.path.open("rb") as file:
            file.seek(self._offset)
            text = file.read()
        text = text[: text.rfind(b"\n") + 1]
        self._offset += len(text)
        for line in text.decode().splitlines():
            started, node, token, tick, written = line.split()
            self._observe(Run(started, node, int(token), tick))
            self.last_success = time.monotonic() - (time.time() - float(written))

    def _observe(self, run: Run) -> None:
        if not self._runs:
            self._runs.append(run)
            return
        latest = self._runs[-1]
        if run == latest or run in self._overlapping:
            return
        if run in self._runs:
            self._overlapping.add(run)
            self._story.violate("overlap", f"{self.name}: {run} wrote after the start of {latest}")
            return
        # A task that is restarted in place keeps its token.
        if run.token < latest.token or (run.token == latest.token and run.node != latest.node):
            self._story.violate("token", f"{self.name}: {run} follows {latest}")
        if run.tick != "-" and any(run.tick == earlier.tick for earlier in self._runs):
            self._story.violate("overlap", f"{self.name}: the tick {run.tick} ran twice")
        self._runs.append(run)
