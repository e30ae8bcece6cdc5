"""holdfast_cli.completion: prints a completion script and answers its requests."""

from __future__ import annotations

import shutil
import subprocess
import sys

import pytest

from tests.unit.holdfast_cli.console import Console


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_the_script_has_instructions_and_calls_holdfast(shell):
    """Comments come first, then click's script with our environment variable."""
    result = Console().run("completion", shell)

    assert result.exit_code == 0
    assert f"permanently: holdfast completion {shell} > " in result.stdout
    assert "_HOLDFAST_COMPLETE" in result.stdout


def test_the_zsh_script_starts_with_its_tag():
    """compinit only reads the first line."""
    assert Console().run("completion", "zsh").stdout.splitlines()[0] == "#compdef holdfast"


def test_an_unknown_shell_is_refused():
    """The message lists the supported shells."""
    result = Console().run("completion", "powershell")

    assert (result.exit_code, "'bash', 'zsh', 'fish'" in result.stderr) == (2, True)


def test_commands_are_completed():
    """The program answers the script with nouns, verbs and options."""
    words = [sys.executable, "-c", "from holdfast_cli import main; main()"]
    asked = {"_HOLDFAST_COMPLETE": "bash_complete", "COMP_WORDS": "holdfast shard s", "COMP_CWORD": "2"}

    answer = subprocess.run(words, env=asked, capture_output=True, text=True, check=True)

    assert answer.stdout.split() == ["plain,show", "plain,split"]


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("bash") is None, reason="no bash here")
def test_the_script_is_valid_bash():
    """Including the comments."""
    script = Console().run("completion", "bash").stdout

    assert subprocess.run(["bash", "-n"], input=script, text=True, check=False).returncode == 0
