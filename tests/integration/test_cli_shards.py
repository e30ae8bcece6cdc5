"""Commands whose keys are in several shards."""

from __future__ import annotations

import pytest
from holdfast_cli.app import root
from holdfast_cli.commands import Options
from holdfast_cli.shell import completion
from holdfast_cli.shell.interpreter import Interpreter
from prompt_toolkit.completion import CompleteEvent
from prompt_toolkit.document import Document

from tests.integration.command_line import WITHIN_S, Holdfast
from tests.integration.process_cluster import running

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("shards"), nodes=1, splits=("k/5",)) as found:
        for key in ("k/1", "k/9"):
            Holdfast(found.endpoints).json("put", key, "old")
        yield found


def test_a_snapshot_is_complete_only_with_its_last_shard(cluster, tmp_path):
    """A watch that ends before that must not resume as if it had a position everywhere."""
    holdfast, watch = Holdfast(cluster.endpoints), ("watch", "k/", "--resume", str(tmp_path / "point"))

    first = holdfast(*watch, "--snapshot", "--count", "2")
    assert (first.out.count("SNAPSHOT"), "end of the snapshot" in first.err) == (2, False)

    refused = holdfast(*watch, "--count", "1")
    assert (refused.status, "add --snapshot" in refused.err) == (1, True)
    assert holdfast(*watch, "--snapshot", "--count", "1").out.splitlines() == first.out.splitlines()[1:]


def test_the_shell_completes_the_keys_of_all_shards(cluster, monkeypatch):
    """A page of a scan ends with its shard."""
    monkeypatch.setattr(completion, "LIMIT_S", WITHIN_S)
    options = Options()
    options.given["endpoints"] = cluster.address(1)
    with Interpreter(root, options, "default") as interpreter:

        async def complete():
            completer = completion.ShellCompleter(interpreter)
            return [
                each.text
                async for each in completer.get_completions_async(Document("get k/"), CompleteEvent())
            ]

        assert interpreter.connection.run(complete()) == ["k/1", "k/9"]
