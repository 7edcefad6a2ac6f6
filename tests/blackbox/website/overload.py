"""Keeps all workers of the site busy for 30 minutes, updates it meanwhile, and fails if Muster reacts to the load."""

import os
import signal
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from campaign.machines import make_mounts_private
from website import software
from website.deployment import Deployment
from website.monitor import Monitor
from website.servers import Servers
from website.visitors import Visitors

# Each round has this many seconds of load, and then an update under the same load.
ROUNDS, ROUND_TIME = 6, 300
# Four for each worker of gunicorn. They never pause, and each third one submits the form.
CLIENTS = 24


def visit(visitors: Visitors, number: int, stopping: threading.Event) -> Counter[str]:
    """Returns the number of requests with each result."""
    expected, form = (b"</form>", None) if number % 3 else (b"Thank you", f"name={number}&message=hello")
    results = Counter[str]()
    while not stopping.is_set():
        results[visitors.fetch("/contact/", expected, form) or "ok"] += 1
    return results


def reactions(site: Deployment) -> list[str]:
    """Runs one round, and describes what Muster should not have done."""
    with Monitor(site.servers, site.servers.nodes[0]) as monitor:
        time.sleep(ROUND_TIME)
    found = [f"{name} was restarted" for name in monitor.restarts]
    site.copy_release()
    if (done := site.apply("web", check=False)).returncode:
        found.append(f"the update failed: {done.stderr}")
    print(
        f"problems: {sorted({each for verdict in monitor.verdicts for each in verdict.problems})}; {found}", flush=True
    )
    return found


def main() -> int:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.umask(0o022)
    software.install_python_packages()
    make_mounts_private()
    version = software.current()
    with Servers(version) as servers, ThreadPoolExecutor(CLIENTS) as threads:
        site, stopping = Deployment(servers, pooled=False), threading.Event()
        site.install()
        site.wait_recovered()
        cursor = servers.ctl_lines("events", "--limit", "1")[-1]["cursor"]
        visitors = Visitors(servers.client, site.authority.context())
        clients = [threads.submit(visit, visitors, number, stopping) for number in range(CLIENTS)]
        try:
            found = [reaction for _ in range(ROUNDS) for reaction in reactions(site)]
        finally:
            stopping.set()
        events = servers.ctl_lines("events", "--after", cursor, "--limit", "1000")
        found += [each["message"] for each in events if each["kind"] in ("PrimaryPromoted", "RolloutPaused")]
        print(f"requests: {dict(sum((client.result() for client in clients), Counter[str]()))}", *found, sep="\n")
    return int(bool(found))


if __name__ == "__main__":
    sys.exit(main())
