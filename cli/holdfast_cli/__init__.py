"""The `holdfast` command line.

It needs the `cli` extra (click, rich, tomlkit). The `dev` and `serve` commands also need the `server` extra.

Only this package uses click and rich. Importing it imports neither of them, so that the script can print a
short message instead of a traceback when the extra is not installed.

Start reading at commands.py. data/ reads and writes keys, admin/ operates a cluster through calls.py, server/
runs nodes, and tools/bench/ measures a cluster.
"""

from __future__ import annotations

import atexit
import gc
import io
import logging
import os
import signal
import sys

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "context", "context_file", "failures", "progress_display", "suggestions")

# For each library that a command imports, the smallest extra that has it.
_EXTRAS = dict.fromkeys(("click", "rich", "tomlkit", "cryptography", "fsspec"), "cli") | {"paho": "worker"}
# The extra for each command that needs more than `cli`. Each of these extras includes `cli`.
_EXTRAS_OF_COMMANDS = {"dev": "server", "serve": "server", "worker": "worker"}


def _command_name(arguments: list[str]) -> str:
    """Returns the name of the command in the arguments, without using click.

    This relies on the fact that every option that can precede the command takes a value.
    """
    words = iter(arguments)
    for word in words:
        if not word.startswith("-"):
            return word
        if word == "-o" or (word.startswith("--") and "=" not in word):
            next(words, None)
    return ""


def _print_redacted_traceback(_kind: object, error: BaseException, _trace: object) -> None:
    import traceback

    from holdfast._redaction import redact

    sys.stderr.write(redact("".join(traceback.format_exception(error))))


def main() -> None:
    """Runs the command line. This is the entry point of the `holdfast` script."""
    if os.getpid() == 1:  # in a container, process 1 has no default action for SIGTERM
        signal.signal(signal.SIGTERM, lambda *_: os._exit(128 + signal.SIGTERM))
    elif signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # no traceback for Ctrl-C while modules load
    if hasattr(signal, "SIGHUP") and _command_name(sys.argv[1:]) in ("serve", "worker"):
        for number in (
            signal.SIGHUP,
            signal.SIGUSR1,
        ):  # log rotation tools send these signals, even during startup
            signal.signal(number, signal.SIG_IGN)
    sys.excepthook = _print_redacted_traceback
    logging.getLogger("holdfast").addHandler(logging.NullHandler())  # commands report failures themselves
    atexit.register(gc.freeze)  # skips the final garbage collection over all loaded modules
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):  # a closed stream is None
            stream.reconfigure(encoding="utf-8", errors="backslashreplace")  # keys and values are UTF-8
    try:
        from holdfast_cli.app import root

        if signal.getsignal(signal.SIGINT) is signal.SIG_DFL:
            signal.signal(signal.SIGINT, signal.default_int_handler)
        root.main(prog_name="holdfast")
    except ModuleNotFoundError as error:
        if (library := (error.name or "").partition(".")[0]) not in _EXTRAS:
            raise
        from holdfast._shared.distribution import install_command

        extra = _EXTRAS_OF_COMMANDS.get(_command_name(sys.argv[1:]), _EXTRAS[library])
        sys.stderr.write(f"holdfast: {library} is not installed: {install_command(extra)}\n")
        sys.exit(1)
