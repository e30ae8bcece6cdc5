"""Lines of `holdfast shell`, as a script on stdin."""

import json

import pytest

from tests.unit.holdfast_cli.console import Console


@pytest.fixture
def console():
    return Console()


def test_a_script_runs_its_lines_over_one_connection(console):
    """Quotes work as in sh. Comments, empty lines and a leading `holdfast` are allowed."""
    script = """
# the lock of the backup
put "my key" 'it'"'"'s'
holdfast get "my key"
"""

    done = console.run("shell", stdin=script)

    assert (done.exit_code, done.stdout) == (0, "revision 1\nit's\n")
    assert len(console.asked) == 1


def test_a_script_goes_on_after_errors_and_reports_their_lines(console):
    """The exit code is that of the first failure."""
    done = console.run("shell", stdin='get missing\nput a 1\nnonsense\nput "a\nget a\n')

    assert (done.exit_code, done.stdout) == (1, "revision 1\n1\n")
    assert [line for line in done.stderr.splitlines() if line.startswith("line ")] == [
        "line 1 failed (exit code 1)",
        "line 3 failed (exit code 2)",
        "line 4 failed (exit code 2)",
    ]


def test_a_script_with_json_gets_its_errors_as_json(console):
    """One object a line on stderr, as without the shell."""
    done = console.run("-o", "json", "shell", stdin="put a 1\nput a 1 --if-absent\n")

    refused, line = map(json.loads, done.stderr.splitlines())
    assert (done.exit_code, refused["reason"], line) == (3, "CONDITION_FAILED", {"line": 2, "exit_code": 3})


def test_a_script_can_end_at_the_first_error(console):
    """As `sh -e` does."""
    done = console.run("shell", "--stop-on-error", stdin="get missing\nput a 1\n")

    assert done.exit_code == 1
    assert console.run("get", "a").exit_code == 1


def test_the_options_of_the_shell_hold_for_every_line(console, monkeypatch):
    """Also against environment variables. An option in a line is for that line only."""
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", "env:1")
    lines = "get a\nget a --endpoints other:1\nget a\nuse orders\nget a\n"

    console.run("shell", "--endpoints", "typed:1", stdin=lines)

    assert [asked["endpoints"] for asked in console.asked] == ["typed:1", "other:1"]
    assert console.asked[1]["namespace"] == "default"


def test_use_changes_the_namespace_of_later_lines(console):
    """Also of connections to another cluster. `-n` still wins."""
    lines = "use orders\nget a --endpoints o:1\nget a --endpoints o:1 -n default\n"

    done = console.run("shell", stdin=lines)

    assert "namespace orders" in done.stderr
    assert [asked["namespace"] for asked in console.asked[1:]] == ["orders", "default"]


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("get a | head", "this shell has no |"),
        ("dev", "run `holdfast dev` outside of the shell"),
        ("use a b", "use NAMESPACE"),
    ],
)
def test_what_the_shell_cannot_do_is_explained(console, line, advice):
    """People know other shells."""
    done = console.run("shell", stdin=line)

    assert done.exit_code == 2
    assert advice in done.stderr


def test_a_quoted_operator_is_text(console):
    """As in other shells."""
    done = console.run("shell", stdin="put a 'x | y' \nput b \"|\"\nput c \\|\nget a b c\n")

    assert done.stdout.splitlines()[3:] == ["a\tx | y", "b\t|", "c\t|"]


def test_help_lists_the_commands_of_the_shell(console):
    """Not those that run elsewhere."""
    done = console.run("shell", stdin="help\nhelp use\nexit\nget missing\n")

    names = {line.split()[0] for line in done.stdout.splitlines()}
    assert done.exit_code == 0
    assert {"get", "put", "use", "exit"} <= names
    assert "serve" not in names


@pytest.mark.parametrize(("encoding", "end"), [("utf-8-sig", "\r\n"), ("utf-16", "\r\n"), ("utf-8", "\r")])
def test_a_script_is_read_as_editors_save_it(console, encoding, end):
    """Whatever the code page of the system is."""
    done = console.run("shell", stdin=f"put küche 1{end}put bad 2{end}".encode(encoding))

    assert (done.exit_code, console.run("get", "küche").stdout) == (0, "1\n")


@pytest.mark.parametrize("script", ["put küche 1\n".encode("cp1252"), bytes(100)])
def test_a_script_that_is_not_utf_8_is_refused(console, script):
    """Its keys would be others than the user sees."""
    done = console.run("shell", stdin=script)

    assert (done.exit_code, done.stdout) == (2, "")
    assert "UTF-8" in done.stderr
