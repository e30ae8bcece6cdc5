"""Starts nodes, workers and commands without their imports, which take more CPU time than most tests.

A fork server has imported what a program needs, and forks for each start. The result is an ordinary child of
the test's process, with its own environment, standard streams and exit status.

Only tests start programs this way, and `pytest --cold` turns it off. Chaos runs, benchmarks and the tests of
starting and installing use new interpreters, as users do.
"""

from __future__ import annotations

import atexit
import ctypes
import gc
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import threading
import time
from importlib import import_module
from pathlib import Path

NODE = ("holdfast_node.process.server", "holdfast_node.process.host", "argparse", "uvloop")
# Not the commands' own modules: those that load at their first use must do so in the tests too.
COMMAND = ("holdfast_cli.app", "holdfast._connect", "holdfast.client", "rich.console", "rich.table")
WORKER = (*COMMAND, "holdfast_worker.worker", "sqlalchemy", "prometheus_client", "h11")

is_enabled = False

# A fork cannot follow a change of these, because the interpreter or a library reads them when it loads.
# gRPC reads its own at its first use, and a command that runs in a test's process leaves one behind.
_READ_AT_START = ("PYTHON", "PROTOCOL_BUFFERS_", "LANG", "LC_", "LD_", "MALLOC_")
_PR_SET_PDEATHSIG, _PR_SET_CHILD_SUBREAPER = 1, 36
_ENVIRONMENT = dict(os.environ)
_servers: dict[tuple[tuple[str, ...], int], _Server] = {}
_lock = threading.Lock()


class Popen(subprocess.Popen):
    """`subprocess.Popen` for `python -m MODULE ...` or `python -c CODE ...`. The child ends with the tests.

    imports: what the server imports in advance.
    family: processes of one family share a server, and so the seed of `hash`. Give each node of a cluster
        another: replicas that depend on the order of a set must still come to differ.
    """

    def __init__(self, command, *, imports: tuple[str, ...], family: int = 0, **options) -> None:
        self._key = (imports, family)
        self._options = options
        super().__init__(command, **options)

    def _execute_child(self, command, *others) -> None:
        environment = self._options.get("env") or os.environ
        if not can_start(environment):
            super()._execute_child(command, *others)
            return
        assert command[0] == sys.executable, command
        ends = others[9:15]  # for each standard stream, the reading and the writing end
        streams = [own if end == -1 else end for own, end in enumerate((ends[0], ends[3], ends[5]))]
        request = (
            [os.fspath(word) for word in command[1:]],
            {name: os.fspath(value) for name, value in environment.items()},
            os.fspath(self._options.get("cwd") or Path.cwd()),
            self._options.get("start_new_session", False),
        )
        with _lock:
            if self._key not in _servers:
                _servers[self._key] = _Server(self._key[0])
            try:
                self.pid = _servers[self._key].fork(json.dumps(request).encode(), streams)
            except BaseException:  # such as a test's timeout: the next start must not get this one's answer
                _servers.pop(self._key).close()
                raise
        self._child_created = True
        self._close_pipe_fds(*ends)


def can_start(environment) -> bool:
    """Whether a fork would behave as a new interpreter does with these variables."""
    names = (name for name in {*environment, *_ENVIRONMENT} if name.startswith(_READ_AT_START))
    return is_enabled and all(environment.get(name) == _ENVIRONMENT.get(name) for name in names)


class _Server:
    def __init__(self, imports: tuple[str, ...]) -> None:
        self._line, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-P", __file__, str(theirs.fileno()), *imports],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                pass_fds=[theirs.fileno()],
                env=_ENVIRONMENT,
            )

    def fork(self, request: bytes, streams: list[int]) -> int:
        """Returns the id of the new child."""
        assert self._line.recv(16) == b"ready", self._process.communicate()[1].decode()
        _prctl(_PR_SET_CHILD_SUBREAPER, 1)  # only for this moment: other orphans would stay as zombies
        try:
            socket.send_fds(self._line, [request], streams)
            return int(self._line.recv(16))
        finally:
            _prctl(_PR_SET_CHILD_SUBREAPER, 0)

    def close(self) -> None:
        self._line.close()
        self._process.kill()
        self._process.communicate()


@atexit.register
def _close_servers() -> None:
    while _servers:
        _servers.popitem()[1].close()


def _prctl(option: int, value: int) -> None:
    assert ctypes.CDLL(None).prctl(option, ctypes.c_ulong(value), 0, 0, 0) == 0


def _serve(line: socket.socket) -> tuple[bytes, list[int]]:
    """Forks for each request. Returns only in a child, once the test's process has adopted it."""
    while True:
        line.send(b"ready")
        request, streams, _, _ = socket.recv_fds(line, 1 << 20, 3)
        if not request:
            sys.exit()
        ours, theirs = socket.socketpair()
        with ours, theirs:
            if not (between := os.fork()):
                if os.fork():
                    os._exit(0)  # leaves an orphan
                theirs.recv(1)
                _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
                theirs.send(b"%d" % os.getpid())
                return request, streams
            theirs.close()
            os.waitpid(between, 0)
            ours.send(b"!")
            line.send(ours.recv(16))
        for stream in streams:
            os.close(stream)


def _become(request: bytes, streams: list[int]) -> None:
    (kind, program, *arguments), environment, folder, is_new_session = json.loads(request)
    if is_new_session:
        os.setsid()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    time.tzset()  # Django's settings put TZ into the tests' environment
    sys.path.insert(0, folder)
    sys.argv[:] = [kind, *arguments]
    gc.enable()
    if kind == "-m":
        runpy.run_module(program, run_name="__main__", alter_sys=True)
    else:
        exec(compile(program, "<string>", "exec", dont_inherit=True), {"__name__": "__main__"})


def main() -> None:
    gc.disable()
    for name in sys.argv[2:]:
        import_module(name)
    gc.freeze()  # a collection in a child would copy all pages
    with socket.socket(fileno=int(sys.argv[1])) as line:
        asked = _serve(line)
    _become(*asked)


if __name__ == "__main__":
    main()
