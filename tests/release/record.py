"""Records what a release offers, with that release's own code: `python -m tests.release.record VERSION`.

Tests compare today's code with the record in tests/release/surfaces/VERSION. A record is never overwritten,
because a release does not change. Only the latest release has one: delete the record that it replaces.
"""

from __future__ import annotations

import json
import sys
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from holdfast_chaos.cluster import releases

from tests.release import (
    chart_surface,
    command_surface,
    format_surface,
    node_surface,
    output,
    package_surface,
    protocol_surface,
    released,
    sdk_surface,
    worker_surface,
)

SURFACES: Final = Path(__file__).parent / "surfaces"
WIDTH: Final = 110
PARTS: Final[Mapping[str, Callable[[], dict[str, Any]]]] = {
    "sdk": sdk_surface.describe,
    "command_line": command_surface.describe,
    "node": node_surface.describe,
    "protocol": protocol_surface.describe,
    "worker": worker_surface.describe,
}


OUTPUT: Final = "output"
"""The only part that needs a running cluster."""
FORMATS: Final = "formats"
"""The only part that may not grow, unless the feature level does."""
CHART: Final = "chart"


def package_part(language: str) -> str:
    """The part for a key of `package_surface.PACKAGES`."""
    return f"{language}_package"


def path_of(release: str, part: str) -> Path:
    """The file of a record."""
    return SURFACES / release / f"{part}.json"


def as_text(value: Any, indent: str = "") -> str:
    """Readable JSON: values that fit on one line are on one line."""
    line = json.dumps(value, ensure_ascii=False)
    if len(indent) + len(line) <= WIDTH or not value or not isinstance(value, dict | list):
        return line
    inner = indent + "  "
    if isinstance(value, list):
        body = [inner + as_text(item, inner) for item in value]
    else:
        body = [f"{inner}{json.dumps(key)}: {as_text(item, inner)}" for key, item in value.items()]
    ends = "[]" if isinstance(value, list) else "{}"
    return ends[0] + "\n" + ",\n".join(body) + "\n" + indent + ends[1]


def write(release: str, part: str, described: Mapping[str, Any]) -> None:
    """Writes a record. Raises FileExistsError if it exists."""
    about = f"Release {release}, recorded with its own code by tests/release/record.py. It never changes."
    path = path_of(release, part)
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("x", encoding="utf-8") as file:
        file.write(as_text({"about": about, part: described}) + "\n")


def read(part: str) -> dict[str, Any]:
    """Reads a part of the latest release's record."""
    text = path_of(releases.LATEST, part).read_text(encoding="utf-8")
    described: dict[str, Any] = json.loads(text)[part]
    return described


def describe_installed(release: str) -> None:
    """Records the code that Python imports. Existing records are kept."""
    for part, describe in {**PARTS, OUTPUT: output.describe, FORMATS: format_surface.describe}.items():
        if path_of(release, part).exists():
            continue
        write(release, part, describe())


def describe_packages(release: str) -> None:
    """Records the chart, and the packages for other languages. Existing records are kept.

    It needs Go, Maven and npm.
    """
    with tempfile.TemporaryDirectory() as folder:
        tree = Path(folder, release)
        releases.unpack(release, tree, ("client", "deploy", "proto"))
        if not path_of(release, CHART).exists():
            write(release, CHART, chart_surface.describe(tree))
        for language, describe in package_surface.PACKAGES.items():
            if not path_of(release, package_part(language)).exists():
                write(release, package_part(language), describe(tree))


def main() -> None:
    """Extracts a release from git and describes it in a process that imports its code."""
    release, *rest = sys.argv[1:]
    if rest:
        describe_installed(release)
        return
    released.run(release, "tests.release.record", release, "installed")
    describe_packages(release)


if __name__ == "__main__":
    main()
