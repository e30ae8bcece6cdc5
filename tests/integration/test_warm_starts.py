"""A program that `tests.warm` forks is as good a witness as one in a new interpreter."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest

from tests import warm

pytestmark = pytest.mark.slow

PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
IMPORTS = ("colorsys",)


@pytest.fixture(autouse=True)
def enabled(monkeypatch):
    monkeypatch.setattr(warm, "is_enabled", True)


def said(code, **options):
    with warm.Popen([sys.executable, "-c", code], imports=IMPORTS, **PIPES, **options) as process:
        return process.communicate()[0].strip()


def test_it_has_its_own_arguments_variables_folder_streams_and_status(tmp_path):
    """None of them is that of the server."""
    code = "import os, sys; print(sys.argv[1], os.environ['A'], os.getcwd(), input()); sys.exit('no')"
    options = {"env": os.environ | {"A": "b"}, "cwd": tmp_path, **PIPES}
    with warm.Popen([sys.executable, "-c", code, "a"], imports=IMPORTS, **options) as process:
        assert process.communicate("c\n") == (f"a b {tmp_path} c\n", "no\n")
    assert process.returncode == 1


def test_it_is_a_child_that_signals_end():
    """The test's process is its parent, and so learns how it ended."""
    code = "import os; print(os.getppid(), flush=True); input()"
    with warm.Popen([sys.executable, "-c", code], imports=IMPORTS, **PIPES) as process:
        assert int(process.stdout.readline()) == os.getpid()
        process.kill()
        assert process.wait() == -signal.SIGKILL


def test_only_a_variable_that_python_reads_at_its_start_needs_a_new_interpreter():
    """This is how the programs of earlier releases start."""
    code = "import sys; print('colorsys' in sys.modules)"

    assert said(code, env=os.environ | {"A": "b"}) == "True"
    assert said(code, env=os.environ | {"PYTHONPATH": "elsewhere"}) == "False"


def test_process_families_have_different_hash_seeds():
    """Otherwise all replicas would agree on an order that they must not rely on."""
    first, second = (said("print(hash('key'))", family=family) for family in (1, 2))

    assert (first != second) == ("PYTHONHASHSEED" not in os.environ)
