"""Compares the JSON Schema of service files with their parser. No cluster is needed."""

import copy
import json
import re
import tomllib

import jsonschema_rs
import pytest
import yaml

from cluster import run, service_file
from support import REPOSITORY, binary

VALUES = [
    *(True, 0, 7, -1, 1.5, 65536, 2**32, "", "x", "Not a name", "30s", "30", "1s1h", "1s..2s", "2GiB", "2GB", "150%"),
    *([], ["x"], [7], [70000], [["x"]], [{}], {}, {"x": "x"}, {"X Y": "x"}, {"x": ["x"]}, {"x": {"secret": "x"}}),
    *("acme", {"secret": "x"}),
]
# The schema knows only that these keys take strings, not their grammar.
WITH_GRAMMAR = {"require", "label", "ulimits"}


def musterctl(*arguments, **options):
    return run(binary("musterctl"), "service", *arguments, **options)


def parser_error(text):
    return musterctl("validate", "-f", "-", input=text, check=False).stderr


@pytest.fixture(scope="module")
def schema():
    return json.loads(musterctl("schema").stdout)


def keys(schema, node, wrap=lambda value: value):
    """Yields the name and schema of each key below `node`, and a function that puts a value at its place."""
    if "$ref" in node:
        node = schema["definitions"][node["$ref"].split("/")[-1]]
    for part in node.get("allOf", []) + node.get("anyOf", []):
        yield from keys(schema, part, wrap)
    if "items" in node:
        yield from keys(schema, node["items"], lambda value: wrap([value]))
    if node.get("additionalProperties"):
        yield from keys(schema, node["additionalProperties"], lambda value: wrap({"x": value}))
    for name, inner in node.get("properties", {}).items():

        def place(value, name=name):
            return wrap({name: value})

        yield name, inner, place
        yield from keys(schema, inner, place)


def test_every_key_has_a_description(schema):
    jsonschema_rs.meta.validate(schema)
    for name, key, _ in keys(schema, schema):
        meaning = re.split(r"Default:|Required\.", key["description"])[0]
        assert len(meaning.split()) >= 3, f"the comment of {name} in its table! must say what the key does"


def test_the_examples_and_templates_are_valid(schema):
    validator = jsonschema_rs.validator_for(schema)
    files = {path.name: path.read_text() for path in (REPOSITORY / "deploy/examples").rglob("*.toml")}
    drivers = re.search(r"available: ([a-z, ]+)", musterctl("init", "none", check=False).stderr)[1]
    files |= {driver: musterctl("init", driver.strip()).stdout for driver in drivers.split(",")}
    assert {"postgres.toml", "exec"} <= files.keys()
    for name, text in files.items():
        assert [str(error) for error in validator.iter_errors(tomllib.loads(text))] == [], name


def test_the_parser_reads_every_value_that_the_schema_accepts(schema):
    partial = copy.deepcopy(schema)
    for name, table in partial["definitions"].items():
        if name != "SecretEntry":
            table.pop("required", None)
    validator = jsonschema_rs.validator_for(partial)
    services = []
    for name, key, place in keys(schema, schema["definitions"]["ServiceEntry"]):
        values = [it for it in VALUES + key.get("enum", []) if validator.is_valid({"service": [place(it)]})]
        assert values, name
        services += [place(value) for value in values if name not in WITH_GRAMMAR]
    # The parser stops at the first wrong key or type, and checks the meaning of values only after the last key.
    assert "unknown key 'end' of service file" in parser_error(json.dumps({"service": services, "end": 0}, indent=1))


@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        ("mode =", "mod ="),
        ('"exclusive"', '"single"'),
        ("priority = 1", 'priority = "1"'),
        ("priority = 1", "stop_timeout = 30"),
        ('name = "web"', ""),
        ("[[service.task]]", "[service.task]"),
        ("task.exec]", "task.docker]"),
        ('["/bin/sh", "-c", "true"]', '"/bin/true"'),
    ],
)
def test_both_reject_a_wrong_key_or_type(schema, right, wrong):
    text = service_file("web", script="true", extra="priority = 1")
    assert jsonschema_rs.is_valid(schema, tomllib.loads(text))
    assert not jsonschema_rs.is_valid(schema, tomllib.loads(text.replace(right, wrong)))
    assert "MU9003" in parser_error(text.replace(right, wrong))


def test_a_file_can_name_its_schema(schema):
    text = service_file("web") + "env = { PORT = 8080, DEBUG = true }\n"
    plain = tomllib.loads(text)
    named = {"$schema": "./service.schema.json", **plain}
    jsonschema_rs.validate(schema, named)
    for variant in (
        f"#:schema ./service.schema.json\n{text}",
        f'"$schema" = "./service.schema.json"\n{text}',
        f"# yaml-language-server: $schema=./service.schema.json\n{yaml.safe_dump(plain)}",
        yaml.safe_dump(named),
        json.dumps(named),
    ):
        musterctl("validate", "-f", "-", input=variant)
