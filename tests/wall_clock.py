"""A wall clock that runs ahead, for one module under test."""

import time
from types import SimpleNamespace

from holdfast._shared import system


def system_ahead(seconds):
    """Takes the place of `holdfast._shared.system` in a module."""
    return SimpleNamespace(**vars(system) | {"wall": lambda: time.time() + seconds})
