"""Generated functions and arguments, in two processes. tests/integration/test_installed.py adds Pythons."""

from __future__ import annotations

import json
import random
import subprocess
import sys

import pytest

from tests.unit.holdfast.patterns._functions import calling

FUNCTIONS = 12
BODIES = ("db.read()", "NAME", "helper()", "__import__('db').NAME")
FUNCTION = """
@cached(client, ttl=60, cache_timeout=30, serializer={serializer})
def read_{number}(*args, **kwargs):
    return [{body}, seen(args), seen(kwargs)]
FUNCTIONS.append(read_{number})
"""


def service(folder, name, database, newline="\n"):
    """Writes a service. All have the same functions, and those with one `name` have the same main.py."""
    chance = random.Random(calling.SEED)
    source = "from holdfast.patterns import JSON, PICKLE, cached\nimport db\n"
    source += f"FUNCTIONS, NAME = [], {name!r}\ndef helper():\n    return NAME + db.NAME\n"
    for number in range(FUNCTIONS):
        serializer = chance.choice(("None", "JSON", "PICKLE"))
        source += FUNCTION.format(number=number, serializer=serializer, body=chance.choice(BODIES))
    folder.mkdir()
    (folder / "main.py").write_text(source, newline=newline)
    (folder / "db.py").write_text(f"NAME = {database!r}\ndef read():\n    return NAME\n", newline=newline)
    return folder


def run(python, store, *runs):
    return json.loads(subprocess.check_output([python, calling.__file__, store, *runs]))


@pytest.mark.slow
def test_only_equal_functions_with_equal_arguments_share_a_value(tmp_path):
    original = service(tmp_path / "original", "shop", "payroll")
    copy = service(tmp_path / "copy", "shop", "payroll", newline="\r\n")
    other_database = service(tmp_path / "other database", "shop", "forum")
    other_main = service(tmp_path / "other main", "blog", "forum")
    store, calls = tmp_path / "store", FUNCTIONS * calling.PAIRS
    missed = {"calls": calls, "hits": 0, "wrong": 0}

    assert run(sys.executable, store, f"{original}:__main__:0") == [missed]
    runs = (f"{copy}:main:0", f"{copy}:main:1", f"{other_database}:main:1", f"{other_main}:main:1")
    equal, *different = run(sys.executable, store, *runs)

    assert equal == {"calls": calls, "hits": calls, "wrong": 0}
    assert different == [missed] * 3


@pytest.mark.slow
def test_the_program_of_a_command_line_is_its_source():
    program = """
from holdfast.patterns import cached
from holdfast.testing import FakeBlockingClient
with FakeBlockingClient() as client:
    @cached(client, ttl=60, cache_timeout=30)
    def read(): return 1
    read()
    print(client.get("__main__.read/").value)
"""
    first, again, other = (
        subprocess.check_output([sys.executable, "-c", program + end]) for end in ("", "", "pass")
    )
    assert first == again != other
