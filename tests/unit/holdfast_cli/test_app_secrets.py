"""The command line shows and stores no secret, wherever it is typed."""

from __future__ import annotations

import sys

import holdfast
import holdfast_cli
import pytest
from click.testing import CliRunner
from holdfast_cli.app import root
from holdfast_cli.commands import CommandError
from holdfast_cli.shell.prompt import FileHistory
from holdfast_cli.warm import drivers

SECRET = "5e" * 24
TOKEN = f"holdfast_3f9c2a7b10d4e865_{SECRET}"
PASSWORD = SECRET[:8]
KEY = f"-----BEGIN PRIVATE KEY-----\n{PASSWORD}\n-----END PRIVATE KEY-----"


@pytest.fixture
def contexts(tmp_path, monkeypatch):
    monkeypatch.setenv("HOLDFAST_CONFIG", str(tmp_path / "contexts.toml"))
    return tmp_path / "contexts.toml"


@pytest.mark.parametrize("output", ["table", "json"])
@pytest.mark.parametrize(
    "words",
    [
        [TOKEN],
        ["get", "a", "--bearer", TOKEN],
        ["get", "a", "--password", PASSWORD],
        ["get", "a", "--timeout", KEY],
        ["get", "a", "--endpoints", f"root:{PASSWORD}@cache"],
        ["get", "a", "--tls-ca", TOKEN],
        ["cluster", "status", f"redis://:{PASSWORD}@cache"],
        ["context", "add", "a", "--endpoints", "a:1", "--token-file", TOKEN],
        ["context", "add", f"https://a:{PASSWORD}@b", "--endpoints", "a:1"],
    ],
)
def test_a_failure_shows_and_stores_no_secret(contexts, words, output):
    """Whether click, the SDK or the command finds the mistake."""
    done = CliRunner().invoke(root, ["-o", output, *words], catch_exceptions=False)

    assert done.exit_code
    assert PASSWORD not in done.output
    assert not contexts.exists()


def test_a_password_with_an_at_sign_does_not_reach_the_database_driver():
    """It would take the rest for a host, and name it."""
    with pytest.raises(CommandError, match="write it as %40"):
        drivers.engine_of(f"postgresql://me:a@{PASSWORD}@db/x")


def test_a_secret_that_is_in_a_context_already_is_not_shown(contexts):
    """Earlier releases stored it."""
    contexts.write_text(f'[contexts.a]\nendpoints = "https://me:{PASSWORD}@a:1"\ntoken_file = "/{TOKEN}"\n')

    for words in (["list"], ["list", "-o", "json"], ["show", "a"]):
        done = CliRunner().invoke(root, ["context", *words])
        assert (done.exit_code, PASSWORD in done.output) == (0, False)


def test_a_line_with_a_secret_stays_out_of_the_history_file(tmp_path):
    """The other lines are kept."""
    history = FileHistory(tmp_path / "history")

    for line in (f"auth {TOKEN}", "get a", f"warm --database postgresql://me:{PASSWORD}@db/x"):
        history.append_string(line)

    assert (tmp_path / "history").read_text() == "get a\n"


def test_the_traceback_of_a_defect_shows_no_secret(capsys):
    """The message of any exception may repeat an argument."""
    try:
        int(TOKEN)
    except ValueError:
        holdfast_cli._print_redacted_traceback(*sys.exc_info())

    assert capsys.readouterr().err.endswith("'holdfast_3f9c2a7b10d4e865_***'\n")


def test_the_sdk_shows_no_secret():
    """Neither in an error nor in a repr."""
    with pytest.raises(holdfast.InvalidError) as caught:
        holdfast.connect_blocking(tls=holdfast.Tls(TOKEN))

    assert PASSWORD not in f"{caught.value!r} {caught.value} {holdfast.Tls(key=KEY)}"
