"""During a rolling deployment, a program runs with the latest release's SDK and with today's."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from holdfast_chaos.cluster import releases

from tests.integration.process_cluster import ProcessCluster
from tests.release import released

pytestmark = pytest.mark.slow

PROGRAM = """
import json, sys
import holdfast
from holdfast.patterns import PICKLE, TEXT, cached

endpoints, version, verb = sys.argv[1:]
client = holdfast.connect_blocking(endpoints, timeout_s=60)
options = {"ttl": 600, "cache_timeout": 60}
second = {"prefix": "main.read#2/"} if version == "today" else {}  # as today's error advises

@cached(client, **options)
def read(number): return version
first = read

@cached(client, **options, **second)
def read(number): return version

@cached(client, serializer=TEXT, **options)
def text(number): return version

@cached(client, prefix="items/", serializer=PICKLE, **options)
def items(values): return version

calls = [(first, 1), (text, 1), (items, (1, 2)), (items, {"b": 1, "a": 2}), (read, 1)]
if verb == "call":
    print(json.dumps([function(argument) for function, argument in calls]))
else:
    for function, argument in calls:
        function.invalidate(argument)
    print(json.dumps([item.key.decode() for item in client.scan()]))
"""


def test_both_invalidate_each_others_values_and_share_only_those_of_a_named_function(tmp_path: Path) -> None:
    released.require(releases.LATEST)
    environments = {"today": {}, "release": released.environment(releases.LATEST)}
    program = tmp_path / "main.py"
    program.write_text(PROGRAM)

    def run(version: str, verb: str) -> list[str]:
        command = [sys.executable, program, cluster.endpoints, version, verb]
        return json.loads(subprocess.check_output(command, env=os.environ | environments[version]))

    with closing(ProcessCluster(tmp_path, nodes=1)) as cluster:
        cluster.start(init=True)
        assert run("release", "call") == ["release"] * 5
        assert run("today", "call") == ["today"] * 4 + ["release"]
        assert run("release", "invalidate") == []

        assert run("today", "call") == ["today"] * 5
        assert run("release", "call") == ["release"] * 4 + ["today"]
        assert run("today", "invalidate") == []
