"""Runs command lines in this process, and describes each result by its exit code and its JSON."""

from __future__ import annotations

import json
import shlex
import urllib.error
import urllib.request
from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from click.testing import CliRunner, Result

from tests.integration.process_cluster import eventually

Described = dict[str, Any]

LEAVES: Final = {str: "text", bool: "flag", int: "integer", float: "number", type(None): "nothing"}
TIMEOUT_S: Final = 30.0
NOT_READY: Final = 503
HTTP_PATHS: Final = ("/metrics", "/healthz", "/readyz")


class Step(NamedTuple):
    """A command line, its stdin, and a label if another step has the same words.

    added: Words that the line needs since the release, as an upgrade step says.
    """

    line: str
    stdin: str = ""
    case: str = ""
    added: str = ""


def run_all(
    steps: Iterable[Step], endpoints: str, places: Mapping[str, str] = MappingProxyType({})
) -> Described:
    """Command line -> exit code and JSON. places: the values of the lines' {placeholders}."""
    return {
        f"holdfast {step.line}" + (f", {step.case}" if step.case else ""): run(step, endpoints, places)
        for step in steps
    }


def run(step: Step, endpoints: str, places: Mapping[str, str] = MappingProxyType({})) -> Described:
    done = invoke(step, endpoints, places)
    last_error = done.stderr.strip().rpartition("\n")[2]
    printed = done.stdout or (last_error if done.exit_code and last_error.startswith("{") else "")
    return {"exit": done.exit_code} | ({"json": parsed(printed)} if printed else {})


def invoke(step: Step, endpoints: str, places: Mapping[str, str] = MappingProxyType({})) -> Result:
    from holdfast_cli.app import root
    from holdfast_cli.commands import Options

    options = Options()
    options.given["timeout_s"] = TIMEOUT_S
    words = [*shlex.split(step.line.format(**places)), *shlex.split(step.added), "-o", "json"]
    return CliRunner().invoke(
        root, words, input=step.stdin, env={"HOLDFAST_ENDPOINTS": endpoints}, obj=options
    )


def parsed(text: str) -> Any:
    """The shape of a JSON document, or of JSON Lines."""
    try:
        return shape(json.loads(text))
    except ValueError:
        return shape([json.loads(line) for line in text.splitlines()])


def shape(value: Any) -> Any:
    """Keys and types without values. The elements of a list are merged into one."""
    if isinstance(value, dict):
        return {key: shape(inner) for key, inner in value.items()}
    if isinstance(value, list):
        whole: Any = "nothing"
        for inner in value:
            whole = _joined(whole, shape(inner))
        return [whole]
    return LEAVES[type(value)]


def _joined(one: Any, other: Any) -> Any:
    if isinstance(one, dict) and isinstance(other, dict):
        return {key: _joined(one.get(key, "nothing"), other.get(key, "nothing")) for key in {**one, **other}}
    if isinstance(one, list) and isinstance(other, list):
        return [_joined(one[0], other[0])]
    return other if one == "nothing" else one


def pages(address: str, whose: str = "") -> Described:
    """The paths of the HTTP port of a node or a worker."""
    return {f"{whose}GET {path}": _page(f"http://{address}{path}") for path in HTTP_PATHS}


def _page(url: str) -> Described:
    answers: list[Described] = []

    def answered() -> bool:
        try:
            with urllib.request.urlopen(url, timeout=10) as answer:
                kind = answer.headers.get_content_type()
                body = {"json": shape(json.load(answer))} if kind == "application/json" else {}
                answers.append({"status": answer.status, "type": kind, **body})
        except urllib.error.HTTPError as refusal:
            with refusal:
                answers.append({"status": refusal.code})
        return answers[-1]["status"] != NOT_READY

    eventually(answered, f"{url} is served")
    return answers[-1]
