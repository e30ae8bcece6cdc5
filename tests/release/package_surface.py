"""Describes the packages for Go, Java and Node.js as plain data, each by the compiler of its language.

Each function takes a source tree with client/ and proto/, and raises Missing if its tools are not installed.
"""

from __future__ import annotations

import json
import re
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final
from xml.etree import ElementTree as ET

from tests.clients.languages import node
from tests.integration.example_programs import QUICK, go, need_java, run

READERS: Final = Path(__file__).parent / "readers"
JAVA_TYPE: Final = re.compile(
    r"(?m)^public (?P<modifiers>[a-z ]*?)(?P<kind>class|interface) (?P<name>[\w.$]+)(?P<rest>.*) \{\n"
    r"(?P<body>(?:  .*\n)*)\}"
)
# Nested types of this kind come with each message, and anonymous classes have numbers.
JAVA_COMPANION: Final = re.compile(r"Builder$|\$\d")

Described = dict[str, Any]


def describe_go(tree: Path) -> Described:
    """Import path -> exported name -> its type, members and methods."""
    module = tree / "client/go"
    go(module, "list")  # raises Missing
    return json.loads(run("go", "run", "-trimpath", READERS / "surface.go", cwd=module))


def describe_node(tree: Path) -> Described:
    """Entry point -> export -> its arguments, results and members."""
    with tempfile.TemporaryDirectory() as folder:
        package = node.build(tree, Path(folder))
        return json.loads(run("node", READERS / "surface.mjs", cwd=package))


def describe_java(tree: Path) -> Described:
    """The artifact, its public types with their members, and the names of its generated types."""
    need_java()
    package = tree / "client/java"
    run("mvn", "--batch-mode", "--quiet", "compile", cwd=package, environment={"MAVEN_OPTS": " ".join(QUICK)})
    project = ET.parse(package / "pom.xml").getroot()
    classes = package / "target/classes/holdfast"
    own = [*classes.glob("client/**/*.class"), *classes.glob("spring/*.class")]
    listing = run("javap", "-protected", "-constants", *sorted(own), cwd=tree)
    return {
        "artifact": f"{project.findtext('{*}groupId')}:{project.findtext('{*}artifactId')}",
        **{found["name"]: _java_type(found) for found in JAVA_TYPE.finditer(listing)},
        # The protocol decides their members, but their names also depend on the files and options of proto/.
        "generated in holdfast.v1": sorted(
            file.stem for file in classes.glob("v1/*.class") if not JAVA_COMPANION.search(file.stem)
        ),
    }


def _java_type(found: re.Match[str]) -> Described:
    """From what javap prints of a type. Programs implement its abstract methods, so a new one breaks them."""
    parameters, *bases = _split_outside_brackets(found["rest"])
    members = [line.strip(" ;") for line in found["body"].splitlines()]
    return {
        "kind": found["kind"] + parameters,
        "bases": [base for base in bases if base not in ("", "extends", "implements")],
        **({} if "final" in found["modifiers"] else {"can be extended": True}),
        "members": {member: {"required": True} if " abstract " in member else {} for member in members},
    }


def _split_outside_brackets(text: str) -> list[str]:
    """Splits at spaces and commas, except within `<...>`."""
    words, depth = [""], 0
    for character in text:
        depth += {"<": 1, ">": -1}.get(character, 0)
        if character in " ," and depth == 0:
            words.append("")
        else:
            words[-1] += character
    return words


PACKAGES: Final[Mapping[str, Callable[[Path], Described]]] = {
    "go": describe_go,
    "java": describe_java,
    "node": describe_node,
}
"""By their folders in client/."""
