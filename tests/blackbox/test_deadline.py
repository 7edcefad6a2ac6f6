"""The order of the files in CI, and their omission at its deadline."""

import re
import sys
import time
from pathlib import Path

from cluster import run
from deadline import CPU_BOUND, RECENT_COMMITS


def run_files(tmp_path, durations, workers):
    (tmp_path / "durations.txt").write_text("".join(f"{seconds} {name}\n" for name, seconds in durations.items()))
    for name in durations:
        (tmp_path / name).write_text("def test_it(): pass\n")
    git = ["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.invalid"]
    run(*git, "init")
    for _ in range(RECENT_COMMITS):
        run(*git, "commit", "--allow-empty", "--message=earlier")
    run(*git, "add", "test_changed.py")
    run(*git, "commit", "--message=recent")

    pytest = ["env", "-C", tmp_path, f"PYTHONPATH={Path(__file__).parent}", sys.executable, "-m", "pytest", "-v"]
    plugins = ["--disable-plugin-autoload", "-p", "deadline", "-p", "xdist.plugin"]
    options = [f"-n{workers}", "--dist=loadgroup", "--no-loadscope-reorder", f"--deadline={time.time() + 3600}"]
    return run(*pytest, *plugins, *options).stdout


def test_files_that_saturate_the_cpu_share_one_worker(tmp_path):
    assert all(Path(__file__).with_name(name).exists() for name in CPU_BOUND)
    output = run_files(tmp_path, dict.fromkeys([*CPU_BOUND, "test_changed.py"], 1), workers=2)
    workers = {name: worker for worker, name in re.findall(r"\[(gw\d)\].* PASSED (\S+)::", output)}
    assert {workers[name] for name in CPU_BOUND} == {"gw0", "gw1"} - {workers["test_changed.py"]}


def test_changed_files_run_first_and_one_that_would_end_late_is_named(tmp_path):
    output = run_files(tmp_path, {"test_a.py": 1, "test_b.py": 20, "test_changed.py": 1, "test_late.py": 3600}, 1)
    assert re.findall(r"PASSED (\S+)::", output) == ["test_changed.py", "test_b.py", "test_a.py"]
    assert re.findall(r"^NOT VERIFIED: (\S+),", output, re.MULTILINE) == ["test_late.py"]
