"""holdfast_cli: Ctrl-C while the command line is still loading."""

from __future__ import annotations

import signal
import subprocess
import sys

INTERRUPTED = """
import os, signal, sys

class Interrupts:
    def find_spec(self, name, path, target=None):
        if name == "holdfast_cli.app":
            os.kill(os.getpid(), signal.SIGINT)

sys.meta_path.insert(0, Interrupts())
signal.signal(signal.SIGINT, signal.default_int_handler)
import holdfast_cli
holdfast_cli.main()
"""


def test_ctrl_c_while_modules_load_ends_without_a_traceback() -> None:
    """The process ends by the signal, as a shell expects, without output."""
    ended = subprocess.run([sys.executable, "-c", INTERRUPTED], capture_output=True, text=True, check=False)

    assert (ended.returncode, ended.stderr) == (-signal.SIGINT, "")
