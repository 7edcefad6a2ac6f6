"""The short form of the product campaign, and tests of the campaign's own judgements."""

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from campaign.databases import PSQL
from campaign.holders import Holder
from campaign.runbooks import choose_copy
from campaign.schedule import OPERATIONS, plans
from campaign.story import Story, Violation
from campaign.writer import Writer
from hosts import require_namespaces
from s3_store import WEED
from support import TIMEOUT, missing, require_tool

SHORT_FORM = [
    "maintain-standby:mariadb+crash",
    "switchover:postgres+partition",
    "batch+power-cut",
    "move:postgres+restore",
    "store-hung:postgres+switchover",
    "drain-standby:postgres+fail-over",
]
# Its first rounds have each pair once and one host loss, and the final restore replays the WAL of several timelines.
SEED = 399


def test_the_short_form_finds_no_violation():
    require_namespaces()
    for tool in (PSQL, WEED, "mariadbd", "redis-server", "dig", "mkfs.ext4", "fsfreeze", "pgbackrest", "restic"):
        require_tool(tool)
    if not Path("/dev/loop-control").exists():
        missing("loop devices are not available")
    options = [f"--seed={SEED}", f"--rounds={len(SHORT_FORM)}", "--story", *(f"--only={each}" for each in SHORT_FORM)]
    # The campaign needs a process of its own for its mount namespace. Every wait in it has a limit.
    campaign = subprocess.Popen([sys.executable, "-m", "campaign", *options], cwd=Path(__file__).parent)
    try:
        assert campaign.wait() == 0, "the campaign's output has the violation"
    finally:
        campaign.terminate()
        campaign.wait(TIMEOUT)


def test_consecutive_seeds_cover_every_operation():
    rounds = [plan for seed in range(14) for plan in plans(seed, [])]
    assert {plan.operations[0].name for plan in rounds} == {operation.name for operation in OPERATIONS}
    assert plans(3, []) == plans(3, [])


def test_no_backup_follows_a_major_upgrade():
    order = [plan.takes_backup for plan in plans(0, ["major-upgrade", "copy-from-backup"])]
    assert set(order) == {True, False} and order == sorted(order, reverse=True)


def violation_in(story):
    try:
        story.raise_failure()
    except Violation as violation:
        return str(violation).partition(":")[0]
    return None


@pytest.mark.parametrize(
    ("lines", "kind"),
    [
        (["1 n1 5 -", "1 n1 5 -", "2 n1 5 -", "3 n2 6 -"], None),
        (["1 n1 5 -", "2 n2 6 -", "1 n1 5 -"], "overlap"),
        (["1 n1 5 noon", "2 n2 6 noon"], "overlap"),
        (["1 n1 5 -", "2 n2 5 -"], "token"),
        (["1 n1 5 -", "2 n1 4 -"], "token"),
    ],
)
def test_holders_are_judged_by_the_order_of_their_lines(tmp_path, lines, kind):
    story = Story(echo=False, ignored=[])
    holder = Holder("task", tmp_path, story)
    holder.path.write_text("".join(f"{line} 0\n" for line in lines))
    holder.read()
    assert violation_in(story) == kind


@pytest.mark.parametrize(
    ("stored", "is_admitted", "kind"),
    [
        ({1, 2, 3, 4, 5}, False, None),
        ({1, 2, 4}, False, "loss"),
        ({1, 4}, True, None),
        ({1, 3, 4}, True, "loss"),
        ({1, 2, 3}, True, "loss"),
    ],
)
def test_only_the_last_writes_before_a_forced_promotion_may_be_lost(stored, is_admitted, kind):
    story = Story(echo=False, ignored=[])
    writer = Writer(SimpleNamespace(name="db", site=SimpleNamespace(nodes=[])), story)
    writer.acknowledged = [1, 2, 3]
    if is_admitted:
        writer.admit_loss()
    writer.acknowledged.append(4)
    writer.compare(list(writer.acknowledged), stored)
    assert violation_in(story) == kind


def test_the_primary_of_the_highest_timeline_is_chosen():
    standby = {"state": "detached", "position": {"timeline": 4, "offset": 87}, "message": None}
    primary = {"state": "detached", "position": None, "message": "it was the primary of timeline 4"}
    earlier = {"state": "detached", "position": None, "message": "it was the primary of timeline 3"}
    assert choose_copy([standby, primary, earlier]) is primary
    assert choose_copy([earlier, standby]) is standby
