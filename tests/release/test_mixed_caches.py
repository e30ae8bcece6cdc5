"""Programs with the SDK of a release and with today's, on the same cached keys."""

from __future__ import annotations

import functools
import json

import pytest

from tests.integration.process_cluster import running
from tests.release import caching, released

RELEASE = "0.2.0"

pytestmark = pytest.mark.slow


def test_both_versions_read_and_invalidate_each_others_entries(tmp_path):
    """Each run has another row, so a result tells which run has loaded it.

    Today's SDK restores what the release stored as JSON. For the release, the new forms are misses.
    """
    released.require(RELEASE)
    with running(tmp_path, nodes=1) as cluster:
        today = functools.partial(caching.run, cluster.endpoints)

        def release(*arguments):
            return json.loads(released.run(RELEASE, "tests.release.caching", cluster.endpoints, *arguments))

        assert release("a", "read") == {"plain": ["a"], "shaped": ["a"], "pairs": "{'17': ['a', 1]}"}
        assert today("b", "read") == {"plain": ["a"], "shaped": ["a"], "pairs": "{17: ('a', 1)}"}

        assert today("c", "invalidate", "read") == {
            "plain": ["c"],
            "shaped": ["c"],
            "pairs": "{17: ('c', 1)}",
        }
        assert release("d", "read") == {"plain": ["c"], "shaped": ["d"], "pairs": "{'17': ['d', 1]}"}

        today("e", "invalidate", "read")
        release("f", "invalidate")
        assert today("g", "read") == {"plain": ["g"], "shaped": ["g"], "pairs": "{17: ('g', 1)}"}
