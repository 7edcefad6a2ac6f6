"""Observes the interfaces that do not depend on a cluster's state: the command line and the schemas."""

import re
from typing import Any

from cluster import run
from compatibility.comparison import Members

SUBCOMMAND = re.compile(r"^  ([a-z][\w-]*(?:, [\w-]+)*)  +([A-Z].*)", re.MULTILINE)
OPTION = re.compile(r"^ +(?:(-\w), )?(--[\w-]+)( \[?<)?(.*)", re.MULTILINE)
# The keys of a schema that no program depends on.
PROSE = {"description", "summary", "title", "example", "examples", "tags", "info", "x-muster-order"}


def command_line(*command: str) -> dict[str, Any]:
    """Returns the options, required arguments, exit statuses and subcommands that the help lists, recursively."""
    # Joins the wrapped lines of a description.
    text = re.sub(r"\n {7,}(?=\S)", " ", run(*command, "-h").stdout)
    [usage] = re.findall(r"^Usage: (.*)", text, re.MULTILINE)
    required = re.sub(r"\[[^]]*\]|<\S*--.*>", "", usage)
    found: dict[str, Any] = {
        "required options": Members.fromkeys(re.findall(r"--[\w-]+", required), True),
        "required values": required.count("<"),
    }
    for short, long, value, description in OPTION.findall(text):
        found[long] = {"takes a value": bool(value), "values": _bracketed("possible values", description)}
        found[long] |= {"default": _bracketed(r"default(?=: \S+\])", description), **_bracketed("alias", description)}
        found |= {short: long} if short else {}
    if statuses := re.search(r"^Exit status: (0 success.*)", text, re.MULTILINE | re.DOTALL):
        found["exit statuses"] = dict.fromkeys(re.findall(r"\b\d+\b", statuses[1]), True)
    for names, description in SUBCOMMAND.findall(text):
        name, *aliases = names.split(", ")
        if name != "help":
            found[name] = command_line(*command, name)
            found |= dict.fromkeys([*aliases, *_bracketed("alias(?:es)?", description)], name)
    return found


def _bracketed(label: str, description: str) -> dict[str, bool]:
    lists = re.findall(rf"\[{label}: ([^]]*)\]", description)
    return {value: True for values in lists for value in values.split(", ")}


def schema(value: Any) -> Any:
    """Returns the observation of a JSON Schema or an OpenAPI document."""
    if isinstance(value, list):
        return {str(position): schema(item) for position, item in enumerate(value)}
    if not isinstance(value, dict):
        return value
    found: dict[str, Any] = {}
    # Only input is closed to unknown keys. It must not require more, whereas output must not guarantee less.
    if value.get("additionalProperties") is False:
        found["required"] = Members.fromkeys(value.get("required", []), True)
    for key, item in value.items():
        if key in PROSE or key in found:
            continue
        elif key == "properties":
            found[key] = {name: schema(field) for name, field in item.items()}
        elif key == "parameters":
            found[key] = {field.get("name", field.get("$ref")): schema(field) for field in item}
            found["required"] = Members((field["name"], True) for field in item if field.get("required"))
        elif key == "x-extensible-enum":
            found[key] = Members.fromkeys(item, True)
        elif key != "type" and isinstance(item, list) and all(isinstance(name, str) for name in item):
            found[key] = dict.fromkeys(item, True)
        else:
            found[key] = item if key == "type" and isinstance(item, list) else schema(item)
    return found
