"""Connections to the databases, through their own clients. A session never reconnects."""

import contextlib
import os
import select
import subprocess
import time
from collections.abc import Sequence
from typing import Protocol

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from hosts import Namespace

# Seconds. A client that waits longer gives up and connects again.
CONNECT_TIMEOUT = 3
REPLY_TIMEOUT = 5.0

_END = "end of reply"


class SessionError(Exception):
    """A statement failed, or its outcome is unknown."""


class Session(Protocol):
    """One connection."""

    def submit(self, statement: str) -> None:
        """Sends the session's last statement without waiting for it. An SQL client disconnects after the reply."""

    def ask(self, *statements: str, timeout: float = REPLY_TIMEOUT) -> list[str]:
        """Runs statements, and returns the lines of their results and warnings."""

    def close(self) -> None:
        """Closes the connection."""


class SqlSession:
    """A `psql` or `mariadb` process that exits at the first error."""

    def __init__(self, namespace: Namespace, command: Sequence[str]) -> None:
        self._process = subprocess.Popen(
            namespace.command(*command),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            bufsize=0,
            env={"PATH": os.environ["PATH"]},
        )

    def submit(self, statement: str) -> None:
        assert self._process.stdin
        self._send(statement)
        self._process.stdin.close()

    def _send(self, *statements: str) -> None:
        assert self._process.stdin
        # If the client has exited, its output has the reason.
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.write("".join(f"{statement};\n" for statement in statements).encode())

    def ask(self, *statements: str, timeout: float = REPLY_TIMEOUT) -> list[str]:
        assert self._process.stdout
        self._send(*statements, f"SELECT '{_END}'")
        deadline, output = time.monotonic() + timeout, b""
        poller = select.poll()
        poller.register(self._process.stdout, select.POLLIN)
        while not output.endswith(f"{_END}\n".encode()):
            if not poller.poll(max(0, deadline - time.monotonic()) * 1000):
                raise SessionError(f"no reply in {timeout:g} s")
            if not (chunk := self._process.stdout.read(65536)):
                raise SessionError(" ".join(output.decode(errors="replace").split())[-300:])
            output += chunk
        return output.decode(errors="replace").splitlines()[:-1]

    def close(self) -> None:
        with self._process:
            self._process.kill()


class RedisSession:
    """A connection of redis-py. The words of a statement are separated by spaces."""

    def __init__(self, namespace: Namespace, address: str, port: int, password: str) -> None:
        self._connection = redis.Connection(  # type: ignore[no-untyped-call]
            host=address,
            port=port,
            password=password,
            protocol=2,
            decode_responses=True,
            socket_connect_timeout=CONNECT_TIMEOUT,
            socket_timeout=REPLY_TIMEOUT,
            retry=Retry(NoBackoff(), 0),
        )
        try:
            with namespace.entered():
                self._connection.connect()  # type: ignore[no-untyped-call]
        except (redis.RedisError, OSError) as error:
            raise SessionError(str(error)) from error
        self._is_open = True

    def submit(self, statement: str) -> None:
        self._send(statement)

    def _send(self, *statements: str) -> None:
        # The library would connect again, and from the wrong network namespace.
        if not self._is_open:
            raise SessionError("the connection is closed")
        try:
            self._connection.send_packed_command(  # type: ignore[no-untyped-call]
                self._connection.pack_commands([statement.split() for statement in statements])  # type: ignore[no-untyped-call]
            )
        except (redis.RedisError, OSError) as error:
            self.close()
            raise SessionError(str(error)) from error

    def ask(self, *statements: str, timeout: float = REPLY_TIMEOUT) -> list[str]:
        self._send(*statements)
        try:
            replies = [self._connection.read_response(timeout=timeout) for _ in statements]
        except (redis.RedisError, OSError) as error:
            self.close()
            raise SessionError(str(error)) from error
        return [str(item) for reply in replies for item in (reply if isinstance(reply, list) else [reply])]

    def close(self) -> None:
        self._is_open = False
        self._connection.disconnect()  # type: ignore[no-untyped-call]
