"""Scripts and programs that were written for the newest release work with this version.

A difference fails unless compatibility/listed.py has it with its reason. So does a listed one that does not occur.
"""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster import run
from compatibility import interfaces
from compatibility.comparison import differences
from compatibility.listed import complaints
from compatibility.pair import started
from compatibility.scenario import STATES
from postgres_disks import BIN as POSTGRES_BIN
from support import binary, released_program, require_tool


@pytest.fixture(scope="module")
def pair():
    require_tool("redis-server")
    require_tool(str(POSTGRES_BIN / "postgres"))
    with started(released_program("muster").parent) as both:
        yield both


def assert_listed(state, found):
    unlisted, gone = complaints(state, list(map(str, found)))
    report = [*unlisted, *(f"listed, but not found: {entry.pattern}" for entry in gone)]
    if report:
        pytest.fail("\n".join([f"differences from the release in '{state}':", *report]), pytrace=False)


def both_programs(name):
    return str(released_program(name)), binary(name)


@pytest.mark.parametrize("name", ["muster", "musterctl"])
@pytest.mark.smoke
def test_subcommands_and_options(name):
    with ThreadPoolExecutor() as threads:
        released, current = threads.map(interfaces.command_line, both_programs(name))
    assert released["completion"]["-h"] == "--help", "the help was not understood"
    assert_listed(name, differences(released, current, name))


@pytest.mark.smoke
def test_service_file_schema():
    schemas = [json.loads(run(program, "service", "schema").stdout) for program in both_programs("musterctl")]
    assert_listed("schema", differences(*map(interfaces.schema, schemas), "schema"))


@pytest.mark.smoke
def test_openapi_document(pair):
    documents = [client.get("/v1/openapi.json")[1] for client in (pair.released, pair.current)]
    assert documents[0]["paths"]
    assert_listed("openapi", differences(*map(interfaces.schema, documents), "openapi"))


@pytest.mark.parametrize("state", STATES, ids=lambda state: state.name)
def test_state(pair, state):
    pair.advance(state)
    assert_listed(state.name, pair.compare(state))


def test_problems_of_the_machine_have_not_hidden_every_verdict(pair):
    """The verdict of `check` is not compared during such a problem, so this version must not report one by mistake."""
    assert set(pair.disturbances) != {(False, True)}, "only this version reports a problem of the machine"
