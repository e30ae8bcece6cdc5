"""holdfast_cli.app: the table of commands, and what a help page loads."""

from __future__ import annotations

import subprocess
import sys

import click
import pytest
from holdfast_cli.app import COMMANDS, GROUPS, HIDDEN, root

# Prints the modules that were loaded for the help pages of all commands.
EVERY_HELP_PAGE = """
import sys
before = set(sys.modules)
import click
from holdfast_cli.app import root

def show(command):
    context = click.Context(command)
    command.get_help(context)
    for name in command.list_commands(context) if isinstance(command, click.Group) else ():
        show(command.get_command(context, name))

show(root)
print(*(set(sys.modules) - before))
"""


@pytest.mark.slow
def test_no_help_page_loads_what_only_a_running_command_needs():
    """If this fails: lazy.py shows how a module of commands imports gRPC, rich, asyncio or the SDK."""
    command = [sys.executable, "-c", EVERY_HELP_PAGE]
    modules = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()

    packages = {name.partition(".")[0] for name in modules} - sys.stdlib_module_names
    packages.discard("_missing_stdlib_info")  # a part of Python that this list lacks
    assert packages == {"click", "holdfast", "holdfast_cli"}
    assert "asyncio.events" not in modules  # `asyncio` itself is there, and not loaded yet


def test_the_list_of_commands_repeats_the_help_of_each_command():
    """The table has the text because the commands are not loaded for it."""
    context = click.Context(root)

    for name, (_, text) in COMMANDS.items():
        command = root.get_command(context, name)
        assert command is not None
        assert command.get_short_help_str(200) == text, name
    assert set(root.commands) == {*COMMANDS, *HIDDEN}


def test_the_help_page_lists_each_command_once_below_its_heading():
    """The texts of all groups begin in one column."""
    sections = root.get_help(click.Context(root, terminal_width=100)).split("\n\n")
    lines = {heading: rest for heading, *rest in map(str.splitlines, sections)}
    listed = [line for heading in GROUPS for line in lines[f"{heading}:"]]

    assert [line.split()[0] for line in listed] == list(COMMANDS)
    assert len({line.index(COMMANDS[line.split()[0]][1]) for line in listed}) == 1


def test_no_group_cuts_off_the_summaries_of_its_commands():
    context = click.Context(root, terminal_width=60)
    commands = [root.get_command(context, name) for name in COMMANDS]
    while commands:
        group = commands.pop()
        if isinstance(group, click.Group):
            page = "".join(group.get_help(context).split())
            for command in group.commands.values():
                line = command.name + "".join(command.get_short_help_str(1000).split())
                assert (line in page) is not command.hidden, (group.name, command.name)
                commands.append(command)
