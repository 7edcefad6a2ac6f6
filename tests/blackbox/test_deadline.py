"""The order of the files in CI, and their omission at its deadline."""

import re
import sys
import time
from fnmatch import fnmatch
from pathlib import Path

from cluster import run
from deadline import COVERS, CPU_BOUND, LONG_FROM, RECENT_COMMITS, is_due
from support import REPOSITORY


def run_files(tmp_path, durations, workers, *arguments, commits=RECENT_COMMITS):
    tmp_path.mkdir(exist_ok=True)
    (tmp_path / "durations.txt").write_text("".join(f"{seconds} {name}\n" for name, seconds in durations.items()))
    for name in durations:
        mark = "import pytest\n@pytest.mark.smoke\n" if name == "test_c.py" else ""
        (tmp_path / name).write_text(f"{mark}def test_it(): pass\n")
    git = ["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.invalid"]
    run(*git, "init")
    for _ in range(commits):
        run(*git, "commit", "--allow-empty", "--message=earlier")
    run(*git, "add", "test_changed.py")
    run(*git, "commit", "--message=recent")

    pytest = ["env", "-C", tmp_path, f"PYTHONPATH={Path(__file__).parent}", sys.executable, "-m", "pytest", "-v"]
    plugins = ["--disable-plugin-autoload", "-p", "deadline", "-p", "xdist.plugin"]
    options = [f"-n{workers}", "--dist=loadgroup", "--no-loadscope-reorder", f"--deadline={time.time() + 3600}"]
    return run(*pytest, *plugins, *options, *arguments).stdout


def test_files_that_saturate_the_cpu_share_one_worker(tmp_path):
    assert all(Path(__file__).with_name(name).exists() for name in CPU_BOUND)
    output = run_files(tmp_path, dict.fromkeys([*CPU_BOUND, "test_changed.py"], 1), workers=2)
    workers = {name: worker for worker, name in re.findall(r"\[(gw\d)\].* PASSED (\S+)::", output)}
    assert {workers[name] for name in CPU_BOUND} == {"gw0", "gw1"} - {workers["test_changed.py"]}


def passed(output):
    return re.findall(r"PASSED test_(\w+).py::", output)


def test_short_files_run_first_then_due_ones_and_one_that_would_end_late_is_named(tmp_path):
    durations = {"test_a.py": 20, "test_b.py": 1, "test_c.py": 150, "test_changed.py": 200, "test_late.py": 3600}
    output = run_files(tmp_path / "all", durations, 1)
    assert passed(output) == ["b", "a", "changed", "c"]
    assert re.findall(r"^NOT VERIFIED: (\S+),", output, re.MULTILINE) == ["test_late.py"]
    assert passed(run_files(tmp_path / "short", durations, 1, "--files=short")) == ["b", "a", "c"]


def test_long_files_that_are_not_due_take_turns(tmp_path):
    durations = {"test_a.py": 200, "test_b.py": 200, "test_changed.py": 1}
    orders = [passed(run_files(tmp_path / str(it), durations, 1, "--files=long", commits=it)) for it in (1, 2)]
    assert orders == [["a", "b"], ["b", "a"]]


def test_each_long_file_has_a_smoke_test_and_names_existing_code():
    lines = map(str.split, Path(__file__).with_name("durations.txt").read_text().splitlines())
    long = {name for seconds, name in lines if int(seconds) >= LONG_FROM}
    # CI runs these two in steps of their own.
    assert long - {"test_sites.py", "test_terraform.py"} == set(COVERS)
    # The campaign has no feature of its own.
    for name in COVERS.keys() - {"test_campaign.py"}:
        assert "@pytest.mark.smoke" in Path(__file__).with_name(name).read_text(), name

    paths = run("git", "-C", REPOSITORY, "ls-files").stdout.splitlines()
    for patterns in COVERS.values():
        assert [it for it in patterns if not any(fnmatch(path, it) for path in paths)] == []

    assert is_due("test_browser.py", ["ctl/dashboard/src/lib.rs"])
    assert is_due("test_campaign.py", ["tests/blackbox/campaign/agents.py"])
    assert not is_due("test_browser.py", ["node/guard/src/lib.rs"])
