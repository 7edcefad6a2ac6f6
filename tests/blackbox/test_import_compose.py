"""`service import` of Compose projects, compared with the output of `docker-compose config`, which needs no engine.

`MUSTER_COMPOSE_PROJECTS` may name a directory with further projects, one in each subdirectory.
"""

import json
import os
import re
import subprocess
import tomllib
from pathlib import Path

import pytest

from support import binary, require_tool

APP = "services:\n  app:\n    image: example/app:1\n    restart: always\n"
DATA = APP + "    volumes: [data:/data]\n"
ENVIRONMENT = {"PATH": os.environ["PATH"], "HOME": "/home/operator", "FROM_SHELL": "shell"}

DOTENV = r"""
# A comment
export EXPORTED=1
COMMENTED=tulip # change it
HASH=a#b
SPACED = two words
COLON: value
EMPTY=
REFERS=${EXPORTED}-$FROM_SHELL-${NONE:-default}
FROM_SHELL
ESCAPES="one\ntwo\t\\ q\"q \$HOME" # comment
LINES="first
second"
LITERAL='$EXPORTED \n it\'s'
DOLLARS=pa$$word
"""

# The name of each project's directory, and its files.
PROJECTS = {
    "Orders.Prod": {"compose.yaml": DATA + "volumes: {data: }"},
    "name-in-env": {"compose.yaml": DATA + "name: other\nvolumes: {data: }", ".env": "COMPOSE_PROJECT_NAME=shop"},
    "name-in-file": {"compose.yaml": DATA + "name: ${N:-a}\nvolumes: {data: {name: '${COMPOSE_PROJECT_NAME}-x'}}"},
    "external": {"compose.yaml": DATA + "volumes: {data: {external: {name: old_data}}}"},
    "env-file": {"compose.yaml": APP + "    env_file: app.env", "app.env": DOTENV},
    "env-file-crlf": {"compose.yaml": APP + "    env_file: app.env", "app.env": DOTENV.replace("\n", "\r\n")},
    "env-precedence": {
        "compose.yaml": APP + "    env_file: [a.env, {path: none.env, required: false}, b.env]\n"
        "    environment: [TZ, UNSET, C=own, FROM_SHELL, 'URL=${URL}', 'PRICE=$$5']",
        ".env": "TZ=Europe/Oslo\nFROM_SHELL=file\nUSER_NAME=shop\nURL=db://${USER_NAME}@db",
        "a.env": "A=1\nB=1\nC=1",
        "b.env": "B=${USER_NAME}",
    },
    "scalars": {"compose.yaml": APP + "    environment: {A: 1.10, B: true, C: 7, D: '', E: 1.0}"},
    "override": {
        "compose.yaml": APP + "    command: [a, b]\n    environment: [A=1, B=1]\n    ports: ['1:1', '2:2']\n"
        "    volumes: [./a:/a, ./b:/b]\n    user: root\n    cap_add: [KILL]\n    labels: {a: b}\n",
        "compose.override.yaml": "services:\n  app:\n    command: c\n    environment: {B: 2}\n"
        "    ports: ['2:2', '3:3']\n"
        "    volumes: ['../c:/b:ro']\n    user: !reset null\n    cap_add: !override [CHOWN]\n    labels: [c=d]\n",
    },
    "file-list": {
        "compose.yaml": APP + "    environment: {MODE: test}",
        "live.yaml": "services: {app: {environment: {MODE: live}}}",
        "compose.override.yaml": "services: {app: {user: unused}}",
        ".env": "COMPOSE_FILE=compose.yaml:live.yaml",
    },
    "extends": {
        "compose.yaml": "services:\n  base: {extends: {file: lib/common.yaml, service: common}, user: '1'}\n"
        "  app: {extends: base, user: '2', environment: [B=2]}\n",
        "lib/common.yaml": "services: {common: {image: b, volumes: [./data:/data], environment: {A: 1}}}",
    },
    "include": {
        "compose.yaml": APP + "include: [db/compose.yaml]",
        "db/compose.yaml": "services: {db: {image: 'db:${TAG}', volumes: [./data:/data, '~/x:/x']}}",
        "db/.env": "TAG=16",
    },
    "anchors": {
        "compose.yaml": "x-a: &a {image: a, user: a}\nx-b: &b {<<: *a, user: b}\nx-c: &c {working_dir: /c, user: c}\n"
        "services: {app: {<<: [*b, *c]}}"
    },
    "profiles": {"compose.yaml": APP + "  debug: {image: d, profiles: [debug]}\n  worker: {image: w, scale: 0}"},
    "networks": {
        "compose.yaml": APP + "    networks: {front: , back: {ipv4_address: 172.20.0.9, aliases: [www]}}\n"
        "    hostname: shop\n    dns: 192.0.2.53\n    extra_hosts: ['b:192.0.2.2', 'a=[fd00::1]']\n"
        "    depends_on: [db]\n  db: {image: d, networks: [back], extra_hosts: {c: host-gateway}}\n  x: {image: o}\n"
        "networks: {front: , back: {internal: true, ipam: {config: [{subnet: 172.20.0.0/24, gateway: 172.20.0.1}]}}}"
    },
    "options": {
        "compose.yaml": APP
        + "    command: serve --colour #fff --title 'two words'\n    mem_limit: 1.5g\n    cpus: '.5'\n"
        "    ports: ['127.0.0.1:3000-3001:4000-4001/udp', {target: 80, published: '8080'}]\n"
        "    cap_add: [NET_ADMIN]\n    cap_drop: [ALL]\n    sysctls: [net.core.somaxconn=1024]\n    shm_size: 256mb\n"
        "    tmpfs: /tmp\n    ulimits: {nproc: 64, nofile: {soft: 1, hard: 2}, memlock: -1}\n    read_only: true\n"
        "    devices: [/dev/net/tun]\n    pids_limit: 100\n    security_opt: ['no-new-privileges:true']\n"
        "    container_name: shop_app\n    pull_policy: always\n    stop_signal: SIGINT\n"
        "    healthcheck: {test: 'curl -f localhost', interval: 1m30s, retries: 5}\n"
    },
}


def write(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(text.encode("latin-1"))
    return directory


def run(directory, *command, input=None):
    return subprocess.run(command, cwd=directory, env=ENVIRONMENT, input=input, capture_output=True, text=True)


def imported(directory, source="compose.yaml"):
    """Returns the generated file, and its tasks by name."""
    done = run(directory, binary("musterctl"), "service", "import", source)
    assert done.returncode == 0, done.stderr
    valid = run(directory, binary("musterctl"), "service", "validate", "-f", "-", input=done.stdout)
    assert valid.returncode == 0 or "'apply' will reject" in done.stdout, valid.stderr
    services = tomllib.loads(done.stdout)["service"]
    return done.stdout, {task["name"]: task for service in services for task in service["task"]}


def size(text):
    return text and int(text.rstrip("KMG")) << {"K": 10, "M": 20, "G": 30}.get(text[-1], 0)


def expected_fields(service, volumes):
    """Converts a service of Compose's model to the keys of a container."""

    def volume(entry):
        source = volumes[entry["source"]]["name"] if entry["type"] == "volume" else os.path.normpath(entry["source"])
        options = ["ro"] * entry.get("read_only", False) + [entry.get("bind", {}).get("selinux")]
        return ":".join(filter(None, [source, entry["target"].rstrip("/"), ",".join(filter(None, options))]))

    def port(entry):
        protocol = "" if entry["protocol"] == "tcp" else "/" + entry["protocol"]
        return ":".join(str(entry[key]) for key in ("host_ip", "published", "target") if key in entry) + protocol

    def ulimit(limit):
        return (f"{limit['soft']}:{limit['hard']}" if isinstance(limit, dict) else str(limit)).replace(
            "-1", "unlimited"
        )

    limits = service.get("deploy", {}).get("resources", {}).get("limits", {})
    cpus = service.get("cpus") or limits.get("cpus")
    same = ["command", "entrypoint", "user", "sysctls", "tmpfs", "read_only", "labels", "hostname", "dns"]
    return {key: service.get(key) for key in same} | {
        "extra_hosts": sorted(entry.replace("=", ":") for entry in service.get("extra_hosts", [])),
        "directory": service.get("working_dir"),
        "env": {name: value for name, value in service.get("environment", {}).items() if value is not None},
        "volumes": [volume(entry) for entry in service.get("volumes", []) if "source" in entry],
        "ports": [port(entry) for entry in service.get("ports", []) if "published" in entry],
        "cap_add": sorted(service.get("cap_add", [])),
        "cap_drop": sorted(service.get("cap_drop", [])),
        "ulimits": {name: ulimit(limit) for name, limit in service.get("ulimits", {}).items()},
        "pids_max": service.get("pids_limit"),
        "cpu_max": cpus and f"{round(100 * float(cpus))}%",
        "memory_max": int(service.get("mem_limit") or limits.get("memory") or 0),
        "shm_size": int(service.get("shm_size", 0)),
        "secrets": {Path(s.get("target", s["source"])).name: s["source"] for s in service.get("secrets", [])},
    }


def compare_networks(service, networks, actual):
    expected = {}
    for name, own in service.get("networks", {}).items():
        pools = networks[name].get("ipam", {}).get("config", [{}])
        address, internal = (own or {}).get("ipv4_address"), networks[name].get("internal")
        settings = {"address": address, "subnet": pools[0].get("subnet"), "internal": internal}
        expected[name] = {key: value for key, value in settings.items() if value}
    assert actual == (expected if any(expected.values()) else sorted(expected))


def compare(directory, source, scratch):
    files = [] if "compose" in source else ["-f", source]
    done = run(directory, require_tool("docker-compose"), *files, "config", "--format", "json")
    assert done.returncode == 0, done.stderr
    model = json.loads(done.stdout.replace("$$", "$"))
    text, tasks = imported(directory, source)
    started = {name: service for name, service in model["services"].items() if service.get("scale") != 0}
    assert sorted(tasks) == sorted(name.lower() for name in started)
    for name, service in started.items():
        actual = dict(tasks[name.lower()]["container"])
        actual |= {key: size(actual.get(key)) for key in ("memory_max", "shm_size")}
        anonymous = re.findall(r"becomes the volume (\S+),", text)
        actual["volumes"] = [entry for entry in actual.get("volumes", []) if entry.split(":")[0] not in anonymous]
        assert actual["image"] == service.get("image", f"localhost/{model['name']}-{name}")
        for key, value in expected_fields(service, model.get("volumes", {})).items():
            assert (actual.get(key) or None) == (value or None), f"{name}: {key}"
        if len(started) > 1 and not service.get("deploy", {}).get("replicas"):
            compare_networks(service, model.get("networks", {}), actual.get("networks", []))
            assert set(tasks[name.lower()].get("after", [])) == {
                other.lower() for other in service.get("depends_on", {})
            }
    # This covers the remaining fields: Compose's merged model gives the same tasks as the project's own files.
    (scratch / "merged.yaml").write_text(done.stdout)
    merged = imported(scratch, "merged.yaml")[1]
    for task in [*merged.values(), *tasks.values()]:
        # The first task has no `after`, and the merged model lists the services in another order.
        task.setdefault("after", [])
        task["container"]["devices"] = [device.split(":")[0] for device in task["container"].get("devices", [])]
    assert merged == tasks


@pytest.mark.parametrize("name", PROJECTS)
def test_a_project_is_read_as_compose_reads_it(name, tmp_path):
    compare(write(tmp_path / name, PROJECTS[name]), "compose.yaml", tmp_path)


def test_further_projects(tmp_path, subtests):
    directory = os.environ.get("MUSTER_COMPOSE_PROJECTS")
    sources = sorted(Path(directory).glob("*/*.y*ml")) if directory else []
    assert sources or not directory, f"{directory} has no projects"
    for source in sources:
        with subtests.test(source.parent.name):
            compare(source.parent, source.name, tmp_path)


@pytest.mark.parametrize(
    ("compose", "expected"),
    [
        (DATA + "volumes: {data: }", "volume shop_data has its data only on the host where Compose ran"),
        (APP + "    volumes: [/var/lib/app]", "shop_app_var-lib-app, which STARTS EMPTY"),
        (APP + "    volumes: [./data:/data]", "run: mkdir -p "),
        (DATA + "volumes: {data: {driver_opts: {type: none, o: bind, device: /srv/data}}}", '"/srv/data:/data"'),
        (DATA + "volumes: {data: {driver_opts: {type: nfs, o: addr=192.0.2.7, device: ':/e'}}}", '"192.0.2.7:/e"'),
        (DATA + "volumes: {data: {driver_opts: {type: btrfs}}}", "not converted: volume data: driver_opts="),
        (APP + "    volumes: [{type: volume, source: d, target: /d, volume: {subpath: a}}]", "/_data/a:/d"),
        (APP + "    container_name: shop_db", 'aliases = ["shop_db"]'),
        (APP + "    entrypoint: []\n    command: [/bin/serve]", 'entrypoint = ["/bin/serve"]'),
        (APP + "    mem_limit: much", "not converted: mem_limit=much"),
        (APP + "    deploy: {resources: {limits: {gpus: 1}}}", "not converted: deploy.resources.limits.gpus=1"),
        (APP + "    secrets: [DB]\nsecrets: {DB: {file: /p}}", "musterctl secret create db --from-file /p"),
        (APP + "    configs: [{source: c, target: /c, mode: 0440}]\nconfigs: {c: {content: x}}", 'mode = "0440"'),
        (APP + "    volumes: [/var/run/docker.sock:/var/run/docker.sock]", "'apply' will reject"),
        (APP + "    networks: [a]\nnetworks: {a: {driver: macvlan}}", "not converted: network a: driver=macvlan"),
        (APP + "networks: {default: {ipam: {config: [{subnet: 'fd00::/64'}]}}}", "ipam.config[0].subnet=fd00::/64"),
        (APP + "networks: {default: {ipam: {config: [{subnet: 10.1.0.0/16, gateway: 10.1.0.9}]}}}", "gateway=10.1.0.9"),
        (
            APP + "    scale: 2\nnetworks: {default: {ipam: {config: [subnet: 10.1.0.0/16]}}}",
            "the addresses of network",
        ),
        (APP + "networks: {default: {external: true, name: proxy}}", "the Docker network proxy must exist"),
        (APP + "    depends_on: {db: {condition: service_healthy}}\n  db: {image: d}", "add [service.task.health]"),
        (APP + "    depends_on: [setup]\n  setup: {image: s, restart: 'no', command: x}", "once = true"),
        (
            APP + "    healthcheck: {test: 'wget http://db:81'}\n  db: {image: d, depends_on: [app]}",
            "together with app",
        ),
        (
            APP + "    healthcheck: {test: 'mysqladmin ping -h ::1 -u web'}\n  web: {image: w, depends_on: [app]}",
            'after = ["app"]',
        ),
        (APP + "    healthcheck: {test: ': </dev/tcp/db/8'}\n  db: {image: d, depends_on: [app]}", "together with app"),
        (APP + "    networks: {a: {aliases: [x]}, b: {}}\nnetworks: {a: {}, b: {}}", "aliases on network a also"),
        (APP + "    user: $FROM_SHELL", "variables taken from the environment of musterctl: FROM_SHELL"),
        (APP, "all settings were converted"),
    ],
)
def test_nothing_is_dropped_or_changed_silently(compose, expected, tmp_path):
    assert expected in imported(write(tmp_path / "shop", {"compose.yaml": compose}))[0]


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"compose.yaml": APP + "    extends: app"}, "extends forms a cycle"),
        ({"compose.yaml": APP + "include: [compose.yaml]"}, "include forms a cycle"),
        ({"compose.yaml": APP + "    env_file: none.env"}, "none.env: No such file"),
        ({"compose.yaml": APP, ".env": "A=1\nB=für"}, ".env: line 2: is not UTF-8 text; save the file as UTF-8"),
        ({"compose.yaml": APP, ".env": "A\0=\0"}, "iconv -f UTF-16"),
        ({"compose.yaml": APP, "compose.override.yml": "["}, "compose.override.yml: "),
    ],
)
def test_an_unreadable_project_is_refused_with_the_cause(files, expected, tmp_path):
    done = run(write(tmp_path, files), binary("musterctl"), "service", "import", "compose.yaml")
    assert (done.returncode != 0, done.stdout) == (True, "")
    assert expected in done.stderr
