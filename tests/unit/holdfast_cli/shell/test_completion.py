"""Tab in `holdfast shell`."""

import pytest
from holdfast_cli.app import root
from holdfast_cli.commands import Options
from holdfast_cli.shell.completion import ShellCompleter, split_line
from holdfast_cli.shell.interpreter import Interpreter
from prompt_toolkit.completion import CompleteEvent
from prompt_toolkit.document import Document

from tests.unit.holdfast_cli.console import Console


@pytest.fixture
def complete():
    """Returns what a line becomes, for each candidate."""
    console = Console()
    for key in ("device/1", "device/2", "it's new", "\x1b[31m"):
        console.run("put", key, "1")
    with Interpreter(root, Options(console._connect), "default") as interpreter:
        completer = ShellCompleter(interpreter)

        async def find(line):
            found = completer.get_completions_async(Document(line), CompleteEvent())
            return [line[: len(line) + item.start_position] + item.text async for item in found]

        yield lambda line: interpreter.connection.run(find(line))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "becomes"),
    [
        ("ge", ["get "]),
        ("shard loc", ["shard locate "]),
        ("get --lev", ["get --level "]),
        ("get --level ses", ["get --level session "]),
        ("get --level=ses", ["get --level=session "]),
        ("get dev", ["get device/1", "get device/2"]),
        ("get device/1 'it", ["get device/1 'it'\"'\"'s new' "]),
        ("get \x1b", ["get base64:G1szMW0= "]),
        ("scan -n ", ["scan -n default "]),
        ("use d", ["use default "]),
        ("node drain ", ["node drain 1 "]),
        ("shard split ", ["shard split 2 "]),
        ("put new ", []),
        ("serv", []),
    ],
)
def test_a_line_is_completed(complete, line, becomes):
    """With commands, options and choices, and with what the cluster has. Keys are quoted."""
    assert complete(line) == becomes


@pytest.mark.parametrize(
    ("line", "words", "last"),
    [
        ("", [], (0, "")),
        ("get ", ["get"], (4, "")),
        ("get 'a b", ["get"], (4, "a b")),
        ('put "a b" c\\ d', ["put", "a b"], (10, "c d")),
        ("get a\\", ["get"], (4, "a")),
    ],
)
def test_the_last_word_may_be_unfinished(line, words, last):
    """A quote or escape is still open while one types."""
    assert split_line(line) == (words, last)
