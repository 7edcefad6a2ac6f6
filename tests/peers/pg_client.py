"""The write load of the PostgreSQL benchmark. It does not depend on the cluster manager.

Each writer is bound to one server: it writes while that server is a primary and polls while it is not. The records
therefore show when each server accepted writes, regardless of the timeouts of a driver or a proxy.
"""

import ctypes
import os
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import psycopg2
from psycopg2.extensions import connection

from lab import Lab, now
from pg_judge import Write

CLONE_NEWNET = 0x40000000
# The pause after a write and the polling interval, in seconds.
REMOTE_PAUSES = (0.008, 0.02)
LOCAL_PAUSES = (0.05, 0.1)
# The time that the writers get to finish their last statement.
STOP_S = 3.0
SCHEMA = "create table confirmed (id bigint); create table unconfirmed (id bigint)"


def enter_network(namespace: str) -> None:
    """Moves the calling thread into a network namespace."""
    with open(f"/run/netns/{namespace}") as file:
        if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), file.name)


def connect(host: int) -> connection:
    # No statement timeout: PostgreSQL reports success when a wait for a standby is cancelled.
    session = psycopg2.connect(
        host=Lab.address(host),
        user="postgres",
        dbname="postgres",
        sslmode="disable",
        gssencmode="disable",
        connect_timeout=2,
        keepalives_idle=1,
        keepalives_interval=1,
        tcp_user_timeout=2000,
    )
    session.autocommit = True
    return session


def query(host: int, statement: str) -> list[tuple[Any, ...]] | None:
    """The rows of a statement, or None if it failed."""
    try:
        with closing(connect(host)) as session, session.cursor() as cursor:
            cursor.execute(statement)
            return cursor.fetchall() if cursor.description else []
    except psycopg2.Error:
        return None


class Load:
    """The writers of one round, three for each server. `numbers` yields row IDs that are never used again."""

    def __init__(self, lab: Lab, numbers: Iterator[int]) -> None:
        # Synchronous commits from the client's host. They determine the outage.
        self.remote: list[Write] = []
        # Synchronous commits from the server's own host, which still reach a primary that is cut off.
        self.local: list[Write] = []
        # Commits from the server's own host that wait for no standby. They succeed on any writable server.
        self.unconfirmed: list[Write] = []
        self.numbers, self.stopped = numbers, threading.Event()
        self.threads = [
            threading.Thread(target=self.keep_writing, args=(namespace, host, log), daemon=True)
            for host in lab.hosts
            for namespace, log in (
                (lab.switch, self.remote),
                (lab.namespace(host), self.local),
                (lab.namespace(host), self.unconfirmed),
            )
        ]
        for thread in self.threads:
            thread.start()

    def stop(self) -> None:
        self.stopped.set()
        deadline = time.monotonic() + STOP_S
        for thread in self.threads:
            thread.join(max(0.0, deadline - time.monotonic()))

    def keep_writing(self, namespace: str, host: int, log: list[Write]) -> None:
        enter_network(namespace)
        pause_s, poll_s = REMOTE_PAUSES if log is self.remote else LOCAL_PAUSES
        table, commit = ("unconfirmed", "off") if log is self.unconfirmed else ("confirmed", "on")
        while not self.stopped.is_set():
            try:
                with closing(connect(host)) as session, session.cursor() as cursor:
                    cursor.execute(f"set synchronous_commit = {commit}")
                    while not self.stopped.is_set():
                        cursor.execute("select pg_is_in_recovery()")
                        if cursor.fetchone() == (False,):
                            break
                        time.sleep(poll_s)
                    while not self.stopped.is_set():
                        # A failed row is never retried, so each ID is written at most once.
                        row, begin = next(self.numbers), now()
                        cursor.execute(f"insert into {table} values (%s)", (row,))
                        log.append(Write(row, host, begin, now()))
                        time.sleep(pause_s)
            except psycopg2.Error:
                time.sleep(poll_s)
