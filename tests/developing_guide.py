"""The examples of docs/clients/testing.md, for the tests that run them."""

from __future__ import annotations

import re
from pathlib import Path

GUIDE = Path(__file__).resolve().parents[1] / "docs/clients/testing.md"
# The second run of this test passes only if the guide's fixture has reset the cluster.
USER_TESTS = """
import holdfast, pytest

@pytest.mark.parametrize("run", [1, 2])
def test_it_starts_empty(run):
    with holdfast.connect_blocking(timeout_s=60) as cache:
        assert cache.increment("visits").value == 1
    with holdfast.connect_blocking(namespace="fleet", timeout_s=60) as fleet:
        assert list(fleet.devices.list()) == []
        fleet.devices.sync("lamp", reported={"on": True})
        assert len(list(fleet.devices.list())) == 1
"""


def example(marker: str) -> str:
    """Returns the only code block that contains this text."""
    blocks = re.findall(r"(?s)```\w+\n(.*?)```", GUIDE.read_text())
    (block,) = [block for block in blocks if marker in block]
    return block


def write_project(folder: Path, *fixtures: str) -> None:
    """Writes a user's pytest project that has these fixtures of the guide."""
    folder.mkdir()
    (folder / "conftest.py").write_text("\n".join(example(f"def {name}(") for name in fixtures))
    (folder / "test_user.py").write_text(USER_TESTS)
