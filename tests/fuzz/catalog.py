"""The targets of the fuzzer: the modules in `targets/`.

A target has `SEEDS`, a list of valid inputs, and `running()`, a context manager that gives a `Check`.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

NAMES = sorted(file.stem for file in Path(__file__).with_name("targets").glob("*.py"))

Check = Callable[[bytes], bool]
"""Whether the input was accepted. False: it got the documented error. Any exception is a finding."""


def load(name: str) -> ModuleType:
    return importlib.import_module(f"tests.fuzz.targets.{name}")
