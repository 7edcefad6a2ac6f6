#!/usr/bin/python3
"""A fence agent for the power strip in rig.rs, built on the library of the fence-agents package.

It writes the wanted position to PLUG.wanted, and the test reports the actual one in PLUG.actual. The file "mode" selects a fault.
"""

import atexit
import pathlib
import subprocess
import sys
import time

sys.path.append("/usr/share/fence")
import fencing


def path(options, name):
    return pathlib.Path(options["--directory"]) / name


def get_power(_connection, options):
    return path(options, options["--plug"] + ".actual").read_text()


def set_power(_connection, options):
    path(options, options["--plug"] + ".wanted").write_text(options["--action"])
    while get_power(None, options) != options["--action"]:
        time.sleep(0.02)


def misbehave(options):
    mode = path(options, "mode").read_text()
    if mode == "fail" or options["--password"] != path(options, "password").read_text():
        sys.exit("x" * 5000 + "\n\x1b[2Jlogin denied for " + options["--password"])
    if mode == "hang":
        subprocess.run(["sh", "-c", "sleep 600; exit", "hung-fence-tool"], check=False)
    if mode == "stuck":
        sys.exit(0)


def main():
    atexit.register(fencing.atexit_handler)
    fencing.all_opt["directory"] = {"getopt": ":", "longopt": "directory", "help": "--directory=[path]", "order": 1}
    names = ["directory", "passwd", "port"]
    options = fencing.check_input(names, fencing.process_input(names))
    misbehave(options)
    sys.exit(fencing.fence_action(None, options, set_power, get_power))


main()
