"""Boots the Debian guest under QEMU, and runs commands in it. It needs no KVM, and has no network."""

from __future__ import annotations

import contextlib
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import TextIO

from tests.engines import debian
from tests.engines.steps import require, run

SILENCE_S = 1200
"""A command that prints nothing for this long has failed. Emulation is some twenty times slower."""
RAFT_TIMING = {
    "HOLDFAST_RAFT_HEARTBEAT_MS": "500",
    "HOLDFAST_RAFT_ELECTION_MIN_MS": "3000",
    "HOLDFAST_RAFT_ELECTION_MAX_MS": "6000",
}
"""All nodes share one emulated core, so each pauses for longer than the default timeouts."""
_END = "the command has ended with"
_KERNEL_OPTIONS = (
    "root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet cryptomgr.notests mitigations=off apparmor=0"
    " fsck.mode=skip"
)


class Guest:
    """A root shell in the guest. Commands and their output go to the transcript as they come."""

    def __init__(self, port: socket.socket, output: TextIO, transcript: TextIO) -> None:
        self._port = port
        self._output = output
        self._transcript = transcript

    def read_until(self, mark: str) -> tuple[str, str]:
        """Returns the text before the line that begins with the mark, and the rest of that line."""
        lines = []
        for line in self._output:
            self._transcript.write(line)
            if line.startswith(mark):
                return "".join(lines).strip(), line.removeprefix(mark).strip()
            lines.append(line)
        raise AssertionError(f"the guest has ended before it printed {mark!r}: see console.log")

    def set_up(self, line: str) -> None:
        """Runs a command whose effect on the shell lasts, such as `cd` or `export`."""
        self._port.sendall(f"{line}\n".encode())

    def attempt(self, commands: str) -> tuple[int, str]:
        """Runs commands until one fails. Returns the exit code, and the output of both streams."""
        self._transcript.write(f"$ {commands}\n")
        self._port.sendall(f"(set -e\n{commands}\n) </dev/null 2>&1; printf '\\n{_END} %d\\n' $?\n".encode())
        output, code = self.read_until(_END)
        return int(code), output

    def run(self, commands: str) -> str:
        """As `attempt`, but the commands must succeed."""
        code, output = self.attempt(commands)
        assert not code, f"$ {commands}\n{output}\nexit code {code}"
        return output

    def wait_for(self, condition: str, within_s: int = 600) -> None:
        """Repeats a command until it succeeds."""
        self.run(f"end=$((SECONDS + {within_s})); until {condition}; do [ $SECONDS -lt $end ]; sleep 2; done")

    def write(self, path: str, text: str) -> None:
        """Creates a small file, and its folder."""
        self.run(f"mkdir -p $(dirname {path}); cat >{path} <<'END'\n{text}\nEND")


@contextlib.contextmanager
def booted(files: Path, logs: Path, kept_disk: Path | None = None) -> Iterator[Guest]:
    """The guest, with a copy of `files` as /opt. It forgets all changes but those to kept_disk, /dev/vdb."""
    require(**{"qemu-system-x86_64": "qemu-system-x86"})
    system, disk = debian.build(), files.with_suffix(".img")
    disk.unlink(missing_ok=True)
    run("mke2fs", "-q", "-t", "ext4", "-d", files, disk, "4G")
    own, theirs = socket.socketpair()
    own.settimeout(SILENCE_S)
    command = [
        "qemu-system-x86_64", "-accel", "tcg,tb-size=1024", "-cpu", "Westmere,+rdrand", "-smp", "1",
        "-m", "4096", "-nic", "none", "-display", "none", "-monitor", "none", "-no-reboot",
        # While the guest computes, its clock counts instructions, so a busy machine causes no timeouts.
        "-icount", "shift=0",
        "-nodefaults", "-device", "virtio-rng-pci",
        "-kernel", next(system.glob("root/boot/vmlinuz-*")), "-append", _KERNEL_OPTIONS,
        "-drive", f"file={system}/root.img,format=raw,if=none,id=root,snapshot=on",
        "-device", "nvme,drive=root,serial=root",
        "-drive", f"file={disk},format=raw,if=virtio,cache=unsafe",
        "-serial", f"file:{logs}/console.log",
        "-chardev", f"socket,id=shell,fd={theirs.fileno()}", "-serial", "chardev:shell",
    ]  # fmt: skip
    if kept_disk is not None:
        command += ["-drive", f"file={kept_disk},format=raw,if=virtio,cache=unsafe"]
    with (
        own,
        own.makefile(errors="replace") as output,
        (logs / "transcript.log").open("a", buffering=1) as transcript,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=[theirs.fileno()]) as qemu,
    ):
        theirs.close()
        guest = Guest(own, output, transcript)
        try:
            guest.read_until(debian.BOOTED)
            guest.wait_for("[ -e /dev/vda ]")
            guest.run("mount /dev/vda /opt")
            yield guest
        except AssertionError:
            with contextlib.suppress(AssertionError, OSError):
                guest.attempt("journalctl --no-pager --lines 200")
            raise
        finally:
            qemu.kill()
            disk.unlink()
