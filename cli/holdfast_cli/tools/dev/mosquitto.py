"""Mosquitto as a child process on loopback, for `holdfast dev` and tests. Debian has it as `mosquitto`."""

from __future__ import annotations

import shutil
import socket
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from holdfast_raft.platform import operating_system

HOST: Final = "127.0.0.1"
START_S: Final = 30.0
_OFTEN_NOT_ON_PATH: Final = "/usr/local/sbin:/usr/sbin:/opt/homebrew/sbin"
PROGRAM: Final = shutil.which("mosquitto") or shutil.which("mosquitto", path=_OFTEN_NOT_ON_PATH)
"""The path of the Mosquitto executable, or None if it is not installed."""
MISSING: Final = "Mosquitto is not on the PATH: run `apt-get install mosquitto` or `brew install mosquitto`"
OPEN: Final = """
listener {port} {host}
allow_anonymous true
set_tcp_nodelay true
max_queued_messages 100000
queue_qos0_messages true
max_inflight_messages 4000
log_dest stderr
log_dest topic
persistence true
persistence_location {folder}/
"""
"""A configuration that lets anyone use any topic. Sessions survive `stop`, but not `stop(kill=True)`."""
_DIE_WITH_PARENT: Final = ("setpriv", "--pdeathsig", "KILL", "--") if shutil.which("setpriv") else ()
"""A command prefix that makes the kernel kill the broker when the thread that started it ends."""


class Mosquitto:
    """A Mosquitto broker process that keeps its port and files across restarts.

    Use it as a context manager to start and stop it.
    """

    def __init__(self, folder: Path, config: str = OPEN, *, port: int = 0) -> None:
        """Chooses the port and writes the configuration file, or raises OSError.

        `config` is the file's text, with the same placeholders as OPEN. If `port` is 0, any free port is
        used.
        """
        with socket.create_server((HOST, port)) as free:
            self.port: int = free.getsockname()[1]
        self.url = f"mqtt://{HOST}:{self.port}"
        self.log = folder / "mosquitto.log"
        self._file = folder / "mosquitto.conf"
        self._process: subprocess.Popen[bytes] | None = None
        folder.mkdir(parents=True, exist_ok=True)
        # If started by root, Mosquitto would switch to a user who cannot read the folder. Otherwise it
        # ignores `user`.
        self._file.write_text("user root\n" + config.format(port=self.port, host=HOST, folder=folder))

    def start(self) -> None:
        """Starts the broker and waits until it accepts connections, or raises RuntimeError."""
        if PROGRAM is None:
            raise RuntimeError(MISSING)
        operating_system.allow_many_files()
        with self.log.open("ab") as log:
            command = [*_DIE_WITH_PARENT, PROGRAM, "-c", str(self._file)]
            # A separate session keeps Ctrl-C from stopping the broker before the bridge.
            self._process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)  # noqa: S603 - no input
        deadline = time.monotonic() + START_S
        while self._process.poll() is None and time.monotonic() < deadline:
            with socket.socket() as probe:
                if not probe.connect_ex((HOST, self.port)):
                    return
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(0.01)
        self.stop(kill=True)
        raise RuntimeError(f"Mosquitto has not started: {self.log.read_text()[-1000:]}")

    def stop(self, *, kill: bool = False) -> None:
        """Stops the broker and waits for it to exit."""
        if self._process is not None:
            (self._process.kill if kill else self._process.terminate)()
            self._process.wait()
            self._process = None

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:  # such as Ctrl-C
            self.stop(kill=True)
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop(kill=True)
