"""Tests the recipes of docs/how-to/debian-packages.md, except that for Postfix.

The short tests use the packages that are installed on this machine. The long tests run all commands of the page on a
Debian host with systemd and the shipped units.
"""

import re
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster import Cluster, run
from package_hosts import PackageHosts
from support import REPOSITORY, TIMEOUT, missing, require_tool, wait_for
from systemd_host import booted, install_muster, install_packages, shell

PAGE = (REPOSITORY / "docs/how-to/debian-packages.md").read_text().partition("\n## Postfix")[0]
MASK, SERVICES, LOGROTATE, RESTART = re.findall(r"```(?:sh|toml)\n(.*?)```", PAGE, re.DOTALL)
PACKAGES = "nginx haproxy mariadb-server redis-server apache2 tomcat10 memcached gunicorn logrotate"
FRONTEND = "frontend test\n  bind :8404\n  http-request return status 200 content-type text/plain string balanced\n"
NAMES = " ".join(re.findall(r'\[\[service]]\nname = "(.+)"', SERVICES))
UNITS = re.findall(r"\S+\.service", MASK)
# The short tests need these programs on this machine.
LOCAL_PROGRAMS = ["nginx", "haproxy", "mariadbd", "redis-server"]
PROGRAMS = [*LOCAL_PROGRAMS, "apache2", "memcached"]
# The programs of all units. Tomcat's is not replaced by an upgrade of its package.
UNIT_PROGRAMS = [*PROGRAMS, "java"]
APPLICATION = """import time
def application(environ, start_response):
    if environ["PATH_INFO"] == "/slow":
        print("slow request", flush=True)
        time.sleep(2)
    start_response("200 OK", [])
    return [b"first"]
"""
MOUNT_FLAGS = """import os
for path in "/ /usr /usr/lib /etc /tmp /sys/fs/cgroup /var/lib/redis /var/lib/mysql /var/lib/haproxy/dev/log".split():
    flags = os.statvfs("root" + path).f_flag
    flags & os.ST_RDONLY and print(path, "ro")
    flags & os.ST_NOEXEC and print(path, "noexec")"""
# systemd 252 exempts ExecPaths from ProtectSystem, and writable paths from NoExecPaths.
STRICTER = {"redis-server": {"/usr/lib ro", "/tmp noexec", "/var/lib/redis noexec"}}
IGNORED = {"mariadb.service": "TasksMax", "redis-server.service": "RemoveIPC", "apache2.service": "OOMPolicy"}
UPGRADE = """cd /var/cache/apt/archives; export DEBIAN_FRONTEND=noninteractive
dpkg -i nginx* haproxy* mariadb-server* redis-* apache2* *tomcat10* memcached* *gunicorn*"""


def ignored_settings(printed: str) -> dict[str, str]:
    return dict(re.findall(r"(\S+) runs without these settings: (.*)", printed))


def test_the_services_are_valid_for_the_installed_units() -> None:
    for program in (*LOCAL_PROGRAMS, "systemd-analyze"):
        require_tool(program)
    assert re.findall(r'name = "(.+\.service)"', SERVICES) == UNITS
    with Cluster(nodes=1) as cluster:
        done = cluster.run("service", "validate", "-f", "-", input=SERVICES)
    installed = {unit: ignored for unit, ignored in IGNORED.items() if Path("/lib/systemd/system", unit).exists()}
    assert ignored_settings(done.stdout + done.stderr) == installed


def test_the_logrotate_recipe_changes_the_installed_files(tmp_path: Path) -> None:
    added = {"nginx": "musterctl service signal nginx USR1", "mariadb": "mariadb-admin $EXTRAPARAM ping"}
    for name in added:
        if not (installed := Path("/etc/logrotate.d", name)).is_file():
            missing(f"{installed} is not installed")
        shutil.copy(installed, tmp_path)
    script = "\n".join(line for line in LOGROTATE.splitlines() if line.endswith(tuple(added)))
    run("sh", "-ec", script.replace("/etc/logrotate.d", str(tmp_path)))
    for name, command in added.items():
        assert command in (tmp_path / name).read_text()


def test_the_installed_servers_start_from_their_units_and_answer() -> None:
    units = ("nginx.service", "haproxy.service", "mariadb.service", "redis-server.service")
    services = "\n\n".join(each for each in SERVICES.split("\n\n") if any(f'"{unit}"' in each for unit in units))
    with PackageHosts(1, [*LOCAL_PROGRAMS, "curl"]) as cluster:
        [host] = cluster.nodes
        host.shell(f"printf %s {shlex.quote(FRONTEND)} >> /etc/haproxy/haproxy.cfg\n{MASK}")
        host.shell(f"printf %s {shlex.quote(services)} | musterctl service apply -f -")
        assert "Welcome to nginx" in host.shell("curl -sS http://127.0.0.1/index.nginx-debian.html")
        assert host.shell("curl -sS http://127.0.0.1:8404/") == "balanced"
        assert host.shell("mariadb -Ne 'select 6 * 7'") == "42\n"
        assert host.shell("redis-cli save") == "OK\n"


def assert_serving() -> None:
    assert "Welcome to nginx" in shell("curl -sS http://127.0.0.1/index.nginx-debian.html")
    assert shell("curl -sS http://127.0.0.1:8404/") == "balanced"
    assert shell("mariadb -Ne 'select 6 * 7'") == "42\n"
    assert shell("redis-cli ping") == "PONG\n"
    assert "Server: Apache" in shell("curl -fsSI http://127.0.0.1:8081/")
    assert "Tomcat" in shell("curl -fsS http://127.0.0.1:8080/")
    assert shell("curl -sS http://127.0.0.1:8000/") == "first"
    stored = shell(r"exec 3<>/dev/tcp/127.0.0.1/11211; printf 'set k 0 0 2\r\n42\r\nget k\r\nquit\r\n' >&3; cat <&3")
    assert stored.split() == ["STORED", "VALUE", "k", "0", "2", "42", "END"]


@pytest.fixture(scope="module")
def servers() -> Iterator[dict[str, set[str]]]:
    """Follows the recipes. Yields the restrictions that each program had under systemd."""
    with booted():
        install_packages(PACKAGES)
        shell(f"printf %s {shlex.quote(FRONTEND)} >> /etc/haproxy/haproxy.cfg")
        shell("echo 'Listen 8081' > /etc/apache2/ports.conf; sed -i s/:80/:8081/ /etc/apache2/sites-available/000-*")
        shell("systemctl restart apache2; systemctl restart nginx")
        shell(f"mkdir /srv/app; printf %s {shlex.quote(APPLICATION)} > /srv/app/app.py")
        install_muster()
        shell("muster init --now")
        under_systemd = {program: restrictions(program) for program in UNIT_PROGRAMS}
        shell(MASK)
        shell(f"printf %s {shlex.quote(SERVICES)} | musterctl --timeout {TIMEOUT:g}s service apply -f -")
        yield under_systemd


def restrictions(program: str) -> set[str]:
    """Returns the privileges of a running server, and the paths that it cannot write or execute."""
    printed = shell(f"""cd /proc/$(pgrep -xo {program})
        grep -E '^(Uid|Gid|Groups|CapInh|CapAmb|NoNewPrivs):' status; cat uid_map
        # Root's capabilities are limited by the guard's.
        grep -qE '^Uid:.0' status || grep CapEff status
        # The host is a container, which has filters of its own.
        [ "$(grep Seccomp_filters status)" = "$(grep Seccomp_filters /proc/1/status)" ] || echo filtered
        [ "$(stat -c %d root/dev)" = "$(stat -c %d /dev)" ] || echo private /dev
        [ "$(stat -c %d:%i root/tmp)" = "$(stat -c %d:%i /tmp)" ] || echo private /tmp
        stat -c '/home %a' root/home
        python3 -c {shlex.quote(MOUNT_FLAGS)}""")
    return set(printed.splitlines())


@pytest.mark.long
@pytest.mark.usefixtures("servers")
def test_the_servers_answer_and_reload() -> None:
    assert_serving()
    wait_for(lambda: "GET / HTTP" in shell("journalctl -t haproxy"), "HAProxy's request log in the journal")
    shell("sed -i s/balanced/changed/ /etc/haproxy/haproxy.cfg; musterctl service reload haproxy")
    wait_for(lambda: shell("curl -sS http://127.0.0.1:8404/") == "changed", "HAProxy's new configuration")
    shell("sed -i s/changed/balanced/ /etc/haproxy/haproxy.cfg; musterctl service reload haproxy")
    wait_for(lambda: shell("curl -sS http://127.0.0.1:8404/") == "balanced", "HAProxy's first configuration")
    shell("echo 'server { listen 81; return 200 reloaded; }' > /etc/nginx/conf.d/test.conf")
    shell("musterctl service reload nginx")
    wait_for(lambda: shell("curl -s http://127.0.0.1:81/ || true") == "reloaded", "nginx's new configuration")
    assert shell("redis-cli save") == "OK\n"
    shell("echo 'Listen 8082' >> /etc/apache2/ports.conf; musterctl service reload apache")
    wait_for(lambda: "Server: Apache" in shell("curl -sSI http://127.0.0.1:8082/"), "Apache's new configuration")


@pytest.mark.long
@pytest.mark.usefixtures("servers")
def test_gunicorn_reloads_its_code_and_finishes_a_request_before_it_stops() -> None:
    assert {"NoNewPrivs:\t1", "/ ro", "private /tmp"} <= restrictions("gunicorn")
    shell("sed -i s/first/second/ /srv/app/app.py; musterctl service reload gunicorn")
    wait_for(lambda: shell("curl -sS http://127.0.0.1:8000/") == "second", "the new code")
    answer = shell("""curl -sS http://127.0.0.1:8000/slow &
        timeout 20 sh -c 'until musterctl service logs gunicorn | grep -q "slow request"; do sleep 0.05; done'
        musterctl --yes service stop gunicorn >&2; wait $!""")
    assert answer == "second"
    shell("sed -i s/second/first/ /srv/app/app.py; musterctl service start gunicorn")


@pytest.mark.long
@pytest.mark.usefixtures("servers")
def test_killed_servers_are_restarted() -> None:
    killed = shell("for name in apache2 java memcached gunicorn; do pgrep -xo $name; done").split()
    shell(f"kill -KILL {' '.join(killed)}")
    wait_for(lambda: not shell(f"ps -o pid= -p {','.join(killed)} || true"), "the processes to exit")
    wait_for(lambda: assert_serving() is None, "the servers")


@pytest.mark.parametrize("program", UNIT_PROGRAMS)
@pytest.mark.long
@pytest.mark.usefixtures("servers")
def test_a_server_has_the_restrictions_that_it_had_under_systemd(program: str, servers: dict[str, set[str]]) -> None:
    assert restrictions(program) == servers[program] | STRICTER.get(program, set())


@pytest.mark.long
@pytest.mark.usefixtures("servers")
def test_redis_is_confined() -> None:
    assert "CapBnd:\t0000000000000000" in shell("cat /proc/$(pgrep -xo redis-server)/status")
    assert {"NoNewPrivs:\t1", "filtered", "/ ro", "/ noexec", "private /tmp"} <= restrictions("redis-server")


@pytest.mark.long
@pytest.mark.usefixtures("servers")
def test_only_these_settings_are_ignored() -> None:
    printed = shell(f"printf %s {shlex.quote(SERVICES)} | musterctl service validate -f - 2>&1")
    assert ignored_settings(printed) == IGNORED


@pytest.mark.long
@pytest.mark.usefixtures("servers")
def test_the_mask_keeps_systemd_from_starting_a_copy_and_its_status_names_muster() -> None:
    assert "is masked" in shell("! systemctl start nginx 2>&1")
    notice = "Muster started nginx.service as nginx/"
    wait_for(lambda: notice in shell("systemctl status --full nginx || true"), "the notice in the unit's status")
    assert notice in shell("journalctl -u nginx")


@pytest.mark.long
@pytest.mark.usefixtures("servers")
def test_logs_are_rotated() -> None:
    # Debian runs logrotate in a sandbox, from which musterctl has to work.
    drop_in = "[Service]\nExecStart=\nExecStart=/usr/sbin/logrotate --force /etc/logrotate.conf\n"
    shell("mkdir /etc/systemd/system/logrotate.service.d")
    shell(f"printf %s {shlex.quote(drop_in)} > /etc/systemd/system/logrotate.service.d/test.conf")
    shell(f"{LOGROTATE}systemctl daemon-reload; install -d -o mysql /var/log/mysql")
    shell("""mariadb -e "set global general_log_file = '/var/log/mysql/all.log', general_log = 1" """)
    shell("curl -sS http://127.0.0.1/ http://127.0.0.1:8081/; systemctl start logrotate")
    shell("test -s /var/log/nginx/access.log.1; test -s /var/log/mysql/all.log.1")
    wait_for(lambda: shell("curl -so /dev/null http://127.0.0.1/; cat /var/log/nginx/access.log"), "nginx's new log")
    shell("test -s /var/log/apache2/access.log.1")
    request = "curl -so /dev/null http://127.0.0.1:8081/; cat /var/log/apache2/access.log"
    wait_for(lambda: shell(request), "Apache's new log")
    shell("mariadb -e 'select 1234'; grep 1234 /var/log/mysql/all.log")
    shell("redis-cli save; grep 'DB saved' /var/log/redis/redis-server.log")
    # As on a host that does not run MariaDB at the moment.
    shell("musterctl --yes service stop mariadb; systemctl start logrotate; musterctl service start mariadb")


@pytest.mark.long
@pytest.mark.usefixtures("servers")
def test_a_package_upgrade_is_reported_and_takes_effect_at_the_restart() -> None:
    def programs() -> list[str]:
        return [shell(f"readlink /proc/$(pgrep -xo {name})/exe").strip() for name in PROGRAMS]

    def reported() -> set[str]:
        return set(re.findall(r"old version of /usr/s?bin/([\w-]+)", shell("musterctl check -o json || true")))

    def all_are_reported() -> bool:
        # The agent identifies Gunicorn by its script, and not by the interpreter.
        assert reported() == {*PROGRAMS, "gunicorn"}
        return True

    # The agent misses a file that is replaced within two seconds of the start of its process.
    ages = f"ps -o etimes= -C {','.join(PROGRAMS)},gunicorn"
    wait_for(lambda: min(map(int, shell(ages).split())) >= 3, "the servers to be three seconds old")
    shell(UPGRADE)
    assert shell(f"systemctl is-enabled {' '.join(UNITS)} || true").split() == ["masked"] * len(UNITS)
    assert all(program.endswith(" (deleted)") for program in programs())
    assert_serving()
    wait_for(all_are_reported, "check to report the old programs")
    shell(RESTART)
    assert not any(program.endswith(" (deleted)") for program in programs())
    assert_serving()
    wait_for(lambda: not reported(), "check to report nothing")


@pytest.mark.long
@pytest.mark.usefixtures("servers")
def test_a_package_upgrade_starts_nothing_on_a_host_that_does_not_run_the_servers() -> None:
    shell(f"for name in {NAMES}; do musterctl --yes service stop $name; done")
    shell(UPGRADE)
    assert shell(f"pgrep -lx '{'|'.join(UNIT_PROGRAMS)}|gunicorn' || true") == ""
    shell(f"for name in {NAMES}; do musterctl service start $name; done")
    assert_serving()


@pytest.mark.long
@pytest.mark.usefixtures("servers")
def test_an_init_script_finds_its_daemon_and_a_drop_in_adds_a_capability() -> None:
    match = "--pidfile /run/legacy.pid --exec /usr/bin/sleep"
    unit = f"""[Service]
Type=forking
ExecStart=/sbin/start-stop-daemon --start --background --make-pidfile --chuid nobody {match} -- 1000
ExecReload=/sbin/start-stop-daemon --status {match}
"""
    service = '[[service]]\nname = "legacy"\n[[service.task]]\nname = "main"\nunit.name = "legacy"\n'
    shell(f"printf %s {shlex.quote(unit)} > /etc/systemd/system/legacy.service")
    shell(f"printf %s {shlex.quote(service)} | musterctl service apply -f -")
    shell("musterctl service reload legacy")
    bounding = "musterctl service exec legacy -- setpriv --dump | grep bounding"
    assert "sys_pacct" not in shell(bounding)
    # mount.cifs needs this one.
    assert "dac_read_search" in shell(bounding)
    shell("mkdir /etc/systemd/system/muster-guard.service.d")
    drop_in = "[Service]\nCapabilityBoundingSet=CAP_SYS_PACCT\n"
    shell(f"printf %s {shlex.quote(drop_in)} > /etc/systemd/system/muster-guard.service.d/override.conf")
    shell("systemctl daemon-reload; systemctl restart muster-guard")
    wait_for(lambda: "sys_pacct" in shell(f"{bounding} || true"), "the capability")
