"""asyncpg and psycopg with their pools, and libpq without one. The first argument selects one; see ../pools.py."""

import asyncio
import contextlib
import os
import socket
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import asyncpg
import psycopg
import psycopg_pool

PAUSE = 0.1
RETRY = 0.02


def report(name: str, outcome: str, text: str) -> None:
    os.write(1, f"{name} {time.time_ns() // 1_000_000} {outcome} {text}\n".encode())


async def with_documented_settings(uri: str) -> Any:
    hosts = uri.split("/")[2]

    async def connect(*_: Any, **options: Any) -> Any:
        for host in hosts.split(","):
            with contextlib.suppress(OSError, asyncpg.PostgresConnectionError):
                connection = await asyncpg.connect(uri.replace(hosts, host), timeout=2, **options)
                tcp = connection._transport.get_extra_info("socket")
                tcp.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
                tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
                tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 3000)
                return connection
        raise ConnectionError(f"no response from {hosts}")

    pool = await asyncpg.create_pool(connect=connect)
    return pool


async def repeat_asyncpg(name: str, settings: str, uri: str, sql: str) -> None:
    pool = None
    while True:
        try:
            if pool is None:
                pool = await (with_documented_settings(uri) if settings == "documented" else asyncpg.create_pool(uri))
            report(name, "ok", await pool.fetchval(sql))
            await asyncio.sleep(PAUSE)
        except (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError) as error:
            report(name, "error", repr(error))
            await asyncio.sleep(RETRY)


def repeat(name: str, execute: Callable[[], Any]) -> None:
    while True:
        try:
            report(name, "ok", execute()[0])
            time.sleep(PAUSE)
        except psycopg.Error as error:
            report(name, "error", repr(error))
            time.sleep(RETRY)


def run_asyncpg(name: str, settings: str, uri: str, sql: str) -> None:
    asyncio.run(repeat_asyncpg(name, settings, uri, sql))


def run_psycopg(name: str, _settings: str, conninfo: str, sql: str) -> None:
    pool = psycopg_pool.ConnectionPool(conninfo, open=True)

    def execute() -> Any:
        with pool.connection() as connection:
            return connection.execute(sql.encode()).fetchone()

    repeat(name, execute)


def run_libpq(name: str, _settings: str, conninfo: str, sql: str) -> None:
    connection: psycopg.Connection[Any] | None = None

    def execute() -> Any:
        nonlocal connection
        if connection is None or connection.closed:
            connection = psycopg.connect(conninfo, autocommit=True)
        return connection.execute(sql.encode()).fetchone()

    repeat(name, execute)


if __name__ == "__main__":
    run = {"asyncpg": run_asyncpg, "psycopg": run_psycopg, "libpq": run_libpq}[sys.argv[1]]
    for start in range(2, len(sys.argv), 4):
        threading.Thread(target=run, args=sys.argv[start : start + 4]).start()
