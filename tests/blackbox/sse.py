"""A client for server-sent events, over TCP, TLS or a Unix socket."""

import http.client
import json
import socket
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from support import TIMEOUT


@dataclass
class Message:
    """One event, with its data decoded from JSON."""

    event: str
    id: str | None
    data: Any


def unix_connection(path: Path) -> http.client.HTTPConnection:
    """Connects to an agent's Unix socket."""
    connection = http.client.HTTPConnection("localhost")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.settimeout(TIMEOUT)
    connection.sock.connect(str(path))
    return connection


class Stream:
    """The response to a GET request. It is a context manager that closes the connection."""

    def __init__(self, connection: http.client.HTTPConnection, path: str, headers: dict[str, str] | None = None):
        self._connection = connection
        connection.request("GET", path, headers=headers or {})
        self.response = connection.getresponse()
        self.status = self.response.status

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Disconnects."""
        self.response.close()
        self._connection.close()

    def refusal(self) -> tuple[int, str]:
        """Returns the HTTP status and the error code of a refused request, and disconnects."""
        with self:
            assert self.response.headers.get_content_type() == "application/json", "the request was not refused"
            return self.status, json.load(self.response)["error"]["code"]

    def next(self) -> Message | None:
        """Returns the next event, or None at the end of the stream."""
        assert self.status == 200, self.response.read()
        assert self.response.headers.get_content_type() == "text/event-stream"
        deadline = time.monotonic() + TIMEOUT
        fields: dict[str, str] = {}
        while line := self.response.readline().decode():
            assert time.monotonic() < deadline, f"no event within {TIMEOUT:g} s"
            if line == "\n" and fields:
                return Message(fields["event"], fields.get("id"), json.loads(fields["data"]))
            name, _, value = line.removesuffix("\n").partition(": ")
            if value:
                assert name not in fields, f"repeated field: {line}"
                fields[name] = value
        assert not fields, f"the stream ended within an event: {fields}"
        return None

    def until(self, condition: Callable[[Message], object]) -> list[Message]:
        """Returns the events up to and including the first one that meets the condition."""
        deadline = time.monotonic() + TIMEOUT
        messages: list[Message] = []
        while not (messages and condition(messages[-1])):
            message = self.next()
            assert message and time.monotonic() < deadline, f"the expected event did not follow {messages[-3:]}"
            messages.append(message)
        return messages

    def tick(self, condition: Callable[[Any], object] = lambda _: True) -> Any:
        """Returns the data of the next tick that meets the condition."""
        return self.until(lambda message: message.event == "tick" and condition(message.data))[-1].data
