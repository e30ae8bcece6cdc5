"""Log lines as text and as JSON."""

from __future__ import annotations

import json
import logging
import os
import subprocess
import sys

import pytest
from holdfast._shared.logged_errors import ExplainedError, logged_error
from holdfast._shared.logs import JsonFormatter, TextFormatter
from holdfast.errors import Reason, error
from holdfast_node.requests.call import Code, StatusError


def record(message: str, *, failed: bool = False) -> logging.LogRecord:
    caught = None
    if failed:
        try:
            int("on purpose")
        except ValueError:
            caught = sys.exc_info()
    made = logging.LogRecord("holdfast_node.x", logging.INFO, "f.py", 1, message, ("a b",), caught)
    made.created = 1_700_000_000.25
    return made


def test_a_text_line_has_time_level_and_logger() -> None:
    """The time is UTC with milliseconds. A stack follows below."""
    line = TextFormatter().format(record("node.ready name=%s", failed=True))

    assert line.startswith("2023-11-14T22:13:20.250Z INFO    holdfast_node.x node.ready name=a b\n")
    assert "ValueError" in line


def test_a_json_line_is_one_object() -> None:
    """It stays on one line, even if the message has several."""
    line = JsonFormatter().format(record('quote " and\nbreak %s', failed=True))

    found = json.loads(line)
    assert "\n" not in line
    assert (found["level"], found["message"]) == ("info", 'quote " and\nbreak a b')
    assert found["exception"].endswith("\nValueError")


def test_neither_form_shows_a_secret() -> None:
    """Not in a stack either."""
    made = record("rpc.failed %s https://me:hunter2@host")
    made.exc_info = (OSError, OSError("password=hunter2"), None)

    assert "hunter2" not in TextFormatter().format(made) + JsonFormatter().format(made)


KEY = "user/anna"


def caused(failure: BaseException, cause: BaseException) -> BaseException:
    failure.__cause__ = cause
    return failure


@pytest.mark.parametrize(
    ("failure", "shown"),
    [
        (KeyError(KEY), "KeyError"),
        (caused(RuntimeError(KEY), AssertionError(KEY)), "AssertionError"),
        (ExceptionGroup(KEY, [UnicodeDecodeError("ascii", KEY.encode(), 0, 1, KEY)]), "UnicodeDecodeError"),
        (error(Reason.INVALID, KEY, field=f"desired/{KEY}"), "INVALID: desired"),
        (StatusError(Code.INVALID_ARGUMENT, KEY), "StatusError: INVALID_ARGUMENT"),
        (ExplainedError(f"cannot store {KEY}", logged="cannot store a row"), "cannot store a row"),
        (caused(ValueError(KEY), error(Reason.NO_QUORUM, "node 2 is down")), "NO_QUORUM: node 2 is down"),
        (caused(ValueError(KEY), OSError(28, "No space left")), "No space left"),
    ],
)
def test_a_stack_has_only_the_messages_that_cannot_quote_data(failure, shown) -> None:
    made = record("rpc.failed %s")
    made.exc_info = (type(failure), failure, None)

    for line in (TextFormatter().format(made), JsonFormatter().format(made)):
        assert shown in line
        assert KEY not in line


@pytest.mark.parametrize("fail", [lambda: os.chdir(KEY), lambda: getattr(1, KEY), lambda: {}[KEY]])
def test_an_error_of_an_application_is_named_by_its_class_and_line(fail) -> None:
    with pytest.raises((OSError, AttributeError, KeyError)) as raised:
        fail()

    assert logged_error(raised.value) == f"{raised.typename} at {__file__}:{fail.__code__.co_firstlineno}"


CRASHES = """
import sys, threading
from holdfast._shared import logs
logs.set_up("info", "text", process="worker")
thread = threading.Thread(target=int, args=[sys.argv[1]])
thread.start()
thread.join()
int(sys.argv[1])
"""


def test_the_crash_of_a_thread_or_process_shows_no_data() -> None:
    ended = subprocess.run([sys.executable, "-c", CRASHES, KEY], capture_output=True, text=True, check=False)

    assert "worker.thread_failed" in ended.stderr
    assert "worker.crashed" in ended.stderr
    assert KEY not in ended.stderr


@pytest.mark.parametrize(
    ("logger", "message", "arguments", "shown"),
    [
        ("asyncio", f"Exception in callback put({KEY!r})\nhandle: {KEY}", (), "Exception in callback put"),
        ("asyncio", f"Task exception was never retrieved\nfuture: {KEY}", (), "never retrieved"),
        ("psycopg", "error ignored in %s: %s", ("rollback", ValueError(KEY)), "in rollback: ValueError"),
    ],
)
def test_a_line_of_a_library_has_no_arguments_of_calls_or_errors(logger, message, arguments, shown) -> None:
    made = logging.LogRecord(logger, logging.ERROR, "f.py", 1, message, arguments, None)

    assert TextFormatter().format(made).endswith(shown)


LOGS_A_LOT = """
import logging
from holdfast._shared import logs
logs.set_up("info", "json")
for _ in range(300):
    logging.getLogger("hpack").info("a header")
    logging.warning("x" * 9000)
print("not blocked", flush=True)
input()
logs.READER_TIMEOUT_S = 60
logging.getLogger("holdfast_node.x").info("last")
"""


def test_a_stalled_reader_costs_whole_lines_which_are_counted() -> None:
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", LOGS_A_LOT], bufsize=0, **pipes) as process:
        assert process.stdout.readline() == b"not blocked\n"
        output = process.stderr.read(1 << 22) + process.communicate(b"\n")[1]

    *written, gap, last = (json.loads(line)["message"] for line in output.splitlines())
    assert gap.startswith(f"log.dropped lines={300 - len(written)}:")
    assert last == "last"
