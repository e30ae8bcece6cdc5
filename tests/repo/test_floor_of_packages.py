"""The packages for Go, Java and Node.js have the floor of the SDK, and name the same cure."""

from __future__ import annotations

import re

import pytest
from holdfast._shared import floor

from tests.repo.sources import ROOT

FILES = (
    "client/go/floor.go",
    "client/java/src/main/java/holdfast/client/Floor.java",
    "client/node/src/floor.ts",
)


@pytest.mark.parametrize("file", FILES)
def test_a_package_has_the_floor_and_the_cure_of_the_sdk(file):
    source = (ROOT / file).read_text()
    with_whole_strings = re.sub(r'"\s*\+\s*"', "", source)

    assert re.findall(r"(?:LEVEL_MIN|levelMin) = (\d+)", source) == [str(floor.LEVEL_MIN)]
    assert f'"{floor.CURE}"' in with_whole_strings
