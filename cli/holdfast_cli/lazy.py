"""Modules that load at their first use: a help page does not pay for what only a running command needs.

The packages of the command line name such modules with `load_on_use`. Import them as a whole:

    from holdfast_cli.placement import client     # costs nothing
    client.PlacementClient(...)                   # loads the module, and gRPC with it

Importing a name from inside the module loads it at once, so types are imported under TYPE_CHECKING. A package
from elsewhere is named below, and imported from here.
"""

from __future__ import annotations

import sys
from importlib.util import LazyLoader, find_spec, module_from_spec
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from types import ModuleType

__all__ = ["asyncio", "load_on_use", "on_use"]


def load_on_use(package: str, *names: str) -> None:
    """Makes modules of `package` its attributes without running them."""
    for name in names:
        setattr(sys.modules[package], name, on_use(f"{package}.{name}"))


def on_use(name: str) -> ModuleType:
    """The module, which runs when one of its attributes is used: the recipe in the docs of importlib."""
    if name in sys.modules:
        return sys.modules[name]
    spec = find_spec(name)
    assert spec is not None
    assert spec.loader is not None
    spec.loader = LazyLoader(spec.loader)
    module = module_from_spec(spec)
    sys.modules[name] = module
    spec.loader.exec_module(module)
    return module


if TYPE_CHECKING:
    import asyncio
else:
    asyncio = on_use("asyncio")
