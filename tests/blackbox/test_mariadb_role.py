"""The role commands for MariaDB, run directly against a primary and a standby."""

import contextlib
import os

import pytest

from hosts import Namespace, require_namespaces
from support import REPOSITORY, TIMEOUT, require_tool, wait_for

PRIMARY, STANDBY = 1, 2
OPTIONS = """[mysqld]
user = root
skip_name_resolve
innodb_buffer_pool_size = 16M
innodb_log_file_size = 4M
aria_pagecache_buffer_size = 4M
debug_no_sync
slave_net_timeout = 4
"""


class Pair:
    def __init__(self, network, directory):
        self.network, self.dir = network, directory

    def role(self, number, *arguments, empty=""):
        variables = {"DATA": self.dir / str(number), "INSTANCE": number, "EMPTY": empty, "PRIMARY": PRIMARY}
        variables |= {"PRIMARY_ADDRESS": "127.0.0.1", "TIMELINE": 1, "CONFIRMED_BY": 1}
        settings = [f"MUSTER_{name}={value}" for name, value in variables.items()]
        return ["env", "MARIADB_REPLICATION_PASSWORD=a", *settings, REPOSITORY / "deploy/roles/mariadb", *arguments]

    def position(self, number):
        return self.network.run(*self.role(number, "position")).stdout

    def client(self, number, statement):
        return ["mariadb", "--no-defaults", "-NB", "-S", self.dir / f"{number}/muster.sock", "-e", statement]

    def sql(self, number, statement):
        return self.network.run(*self.client(number, statement)).stdout.split()


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    require_namespaces()
    require_tool("/usr/sbin/mariadbd")
    with contextlib.closing(Namespace()) as network, contextlib.ExitStack() as stack:
        network.ip("link set lo up")
        network.run("nft", "add table inet t; add chain inet t i { type filter hook input priority 0; }")
        pair = Pair(network, tmp_path_factory.mktemp("m"))
        (pair.dir / "my.cnf").write_text(OPTIONS)
        for number in (PRIMARY, STANDBY):
            for name in (f"{number}", f"tmp{number}"):
                (pair.dir / name).mkdir()
            options = [f"--defaults-file={pair.dir}/my.cnf", f"--bind-address=127.0.0.{number}"]
            options += [f"--tmpdir={pair.dir}/tmp{number}", "--tcp_keepalive_probes=9"]
            stack.enter_context(network.background(pair.role(number, "server", *options, empty="1"), pair.dir / "log"))
        wait_for(lambda: pair.sql(PRIMARY, "SELECT 1") and pair.sql(STANDBY, "SELECT 1"), "the servers", 180)
        network.run(*pair.role(PRIMARY, "promote"))
        wait_for(lambda: network.run(*pair.role(STANDBY, "follow", empty="1")), "the copy")
        pair.sql(PRIMARY, "CREATE DATABASE shop; CREATE TABLE shop.item (id INT)")
        yield pair


def test_the_timeouts_of_the_user_override_the_defaults(pair):
    query = "SELECT @@tcp_keepalive_time, @@tcp_keepalive_probes, @@slave_net_timeout"
    assert pair.sql(STANDBY, query) == ["5", "9", "4"]
    assert pair.sql(STANDBY, "SHOW STATUS LIKE 'Slave_heartbeat_period'")[1] == "2.000"


def test_only_a_wrong_read_only_is_a_problem(pair):
    # MariaDB 12 has two more levels, which both refuse writes.
    query = "SELECT enum_value_list FROM information_schema.system_variables WHERE variable_name = 'read_only'"
    levels = pair.sql(PRIMARY, query)[0].split(",")
    assert levels[:2] == ["OFF", "ON"]
    for number, normal in ((PRIMARY, "OFF"), (STANDBY, "ON")):
        for level in (*levels, normal):
            pair.sql(number, f"SET GLOBAL read_only = {level}")
            is_wrong = (level == "OFF") != (normal == "OFF")
            assert ("problem read_only" in pair.position(number)) == is_wrong, (number, level)


def test_only_a_complete_dump_of_the_primary_is_loaded(pair):
    def load(number, text, *options):
        (pair.dir / str(number)).mkdir(exist_ok=True)
        command = pair.role(number, "load", f"--defaults-file={pair.dir}/my.cnf", *options)
        return pair.network.run(*command, input=text, check=False)

    assert "not the primary" in pair.network.run(*pair.role(STANDBY, "dump"), check=False).stderr
    dump = pair.network.run(*pair.role(PRIMARY, "dump")).stdout
    assert "outside the data directory" in load(3, dump, f"--innodb_undo_directory={pair.dir}").stderr
    assert "was not written by" in load(3, "").stderr
    assert "the dump is incomplete" in load(3, dump.partition("-- Current Database: `shop`")[0]).stderr
    assert "not empty" in load(3, dump).stderr
    done = load(4, dump)
    assert done.returncode == 0, done.stderr
    assert (pair.dir / "4/shop/item.ibd").exists() and not (pair.dir / "4/muster/timeline.ibd").exists()


def test_an_election_disconnects_a_client_that_blocks_the_replay(pair, tmp_path):
    # The list of sessions is read late, so that it includes every client that the script has started by then.
    late = f'[ "$7" != --skip-column-names ] || sleep 0.5\nexec {require_tool("mariadb")} "$@"'
    (tmp_path / "mariadb").write_text(f"#!/bin/sh\n{late}\n")
    (tmp_path / "mariadb").chmod(0o755)
    status = ["env", f"PATH={tmp_path}:{os.environ['PATH']}", *pair.role(STANDBY, "status")]
    wait_for(lambda: pair.sql(STANDBY, "SHOW TABLES IN shop"), "the table")
    lock = pair.client(STANDBY, "LOCK TABLES shop.item READ; DO SLEEP(600)")
    with pair.network.background(lock, pair.dir / "log") as client:
        wait_for(lambda: pair.sql(STANDBY, "SHOW OPEN TABLES IN shop WHERE In_use > 0"), "the lock")
        pair.sql(PRIMARY, "INSERT INTO shop.item VALUES (0)")
        assert "replaying the relay log" in pair.network.run(*status, check=False).stderr
        assert client.wait(TIMEOUT) == 1
    assert wait_for(lambda: pair.network.run(*status).stdout, "the replay") == pair.position(PRIMARY)
    pair.network.run(*pair.role(STANDBY, "follow"))
    wait_for(lambda: "streaming" in pair.position(STANDBY), "the standby to reconnect")


def test_a_commit_whose_confirmation_was_lost_ends_after_a_reconnection(pair):
    network = pair.network
    network.run("nft", "add rule inet t i tcp dport 3306 drop")
    with network.background(pair.client(PRIMARY, "INSERT INTO shop.item VALUES (1)"), pair.dir / "log") as commit:
        waiting = "SHOW STATUS LIKE 'Rpl_semi_sync_master_wait_sessions'"
        wait_for(lambda: pair.sql(PRIMARY, waiting)[1] == "1", "the commit to wait")
        # Without a reconnection, the script commits nothing itself.
        assert pair.position(PRIMARY) == pair.position(PRIMARY)
        assert commit.poll() is None
        senders = "SELECT SUBSTRING_INDEX(host, ':', -1) FROM information_schema.processlist WHERE user = 'muster'"
        ports = ",".join(pair.sql(PRIMARY, senders))
        # Only the primary learns that the connection has ended.
        rules = [f"dport {{ {ports} }} reject with tcp reset", f"sport {{ {ports} }} tcp flags & rst == 0 drop"]
        network.run("nft", "flush chain inet t i" + "".join(f"; add rule inet t i tcp {rule}" for rule in rules))
        wait_for(lambda: pair.position(PRIMARY) and commit.poll() == 0, "the confirmation")
    wait_for(lambda: pair.position(STANDBY) == pair.position(PRIMARY) + "streaming\n", "the standby to catch up")


def test_a_copy_that_waits_ends_only_when_its_connection_is_lost(pair):
    network, log = pair.network, pair.dir / "copy.log"
    sessions = "SELECT id, SUBSTRING_INDEX(host, ':', -1) FROM information_schema.processlist WHERE state LIKE"
    with network.background(pair.client(PRIMARY, "LOCK TABLES shop.item WRITE; DO SLEEP(600)"), log):
        wait_for(lambda: pair.sql(PRIMARY, f"{sessions} 'User sleep'"), "the lock")
        with network.background(pair.role(STANDBY, "follow", empty="1"), log) as copy:
            # The script tests the connection twice in that time.
            session, port = wait_for(lambda: pair.sql(PRIMARY, f"{sessions} '%lock' AND time > 6"), "the copy to wait")
            assert copy.poll() is None
            network.run("nft", f"add rule inet t i tcp dport {port} drop")
            pair.sql(PRIMARY, f"KILL {session}")
            assert copy.wait(TIMEOUT) == 1
    assert "lost its connection" in log.read_text()
