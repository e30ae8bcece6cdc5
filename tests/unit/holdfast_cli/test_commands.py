"""holdfast_cli.commands: durations, exit codes, messages and help pages."""

from __future__ import annotations

import click
import pytest
from holdfast.errors import Reason, error
from holdfast.types import Outcome
from holdfast_cli.commands import (
    CommandError,
    CommandGroup,
    exit_code_of,
    explain,
    run,
    subcommand,
)
from holdfast_cli.parameters import MILLISECONDS, SECONDS


@pytest.mark.parametrize(
    ("text", "ms"), [("500ms", 500), ("30s", 30_000), ("5m", 300_000), ("2h", 7_200_000), ("1.5", 1500)]
)
def test_a_duration_has_a_unit_or_is_seconds(text, ms):
    """500ms, 30s, 5m, 2h, 7d; a bare number is seconds."""
    assert MILLISECONDS.parse(text) == ms
    assert SECONDS.parse(text) == ms / 1000


@pytest.mark.parametrize("text", ["", "s", "-1s", "nan", "inf", "1 house", "ten"])
def test_an_invalid_duration_is_refused(text):
    with pytest.raises(ValueError, match="not a duration"):
        MILLISECONDS.parse(text)


@pytest.mark.parametrize(
    ("reason", "outcome", "code"),
    [
        (Reason.BUSY, Outcome.REFUSED, 3),
        (Reason.LEADERSHIP_LOST, Outcome.UNKNOWN, 4),
        (Reason.PREVIOUS_NOT_KEPT, None, 1),
    ],
)
def test_the_outcome_decides_the_exit_code(reason, outcome, code):
    """3: nothing was changed. 4: it may have been applied. 1: it was applied, but its result is lost."""
    assert exit_code_of(error(reason, "x", outcome=outcome)) == code


def test_an_error_message_has_the_outcome_and_the_next_step():
    """One line with the retry time and the outcome."""
    text = explain(error(Reason.BUSY, "window full", field="put.value", retry_after_ms=40))

    assert text == "BUSY: window full; retry after 40 ms; nothing was changed"


def test_a_message_names_a_field_only_if_its_value_is_invalid():
    assert "; field put.value;" in explain(error(Reason.INVALID, "too long", field="put.value"))
    assert "field" not in explain(error(Reason.NO_QUORUM, "no majority", field="cut_off"))
    assert "field" not in explain(error(Reason.INVALID, "upgrade first", field="method"))


def test_an_interrupted_write_has_an_unknown_outcome():
    """Ctrl-C during a write is exit code 4, during anything else 1."""

    async def interrupted():
        raise KeyboardInterrupt

    with pytest.raises(CommandError) as write:
        run(interrupted(), writes=True)
    with pytest.raises(CommandError) as read:
        run(interrupted())

    assert (write.value.exit_code, read.value.exit_code) == (4, 1)


def test_a_command_needs_an_example():
    with pytest.raises(ValueError, match="no example"):
        subcommand(CommandGroup("group"), "thing", "no dollar sign")(lambda: None)


def test_the_help_page_shows_examples_as_written():
    """click does not wrap them."""
    group = CommandGroup("group")
    command = subcommand(group, "thing", "# Does it\n$ holdfast thing")(lambda: None)

    assert "  # Does it\n  $ holdfast thing\n" in command.get_help(click.Context(command))
