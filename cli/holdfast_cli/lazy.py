"""Modules that load at their first use: a help page does not pay for what only a running command needs.

The packages of the command line name such modules with `load_on_use`. Import them as a whole:

    from holdfast_cli.backup import store     # costs nothing
    store.Folder(...)                         # loads the module, and fsspec with it

Importing a name from inside the module loads it eagerly, so types are imported under TYPE_CHECKING. A module
from elsewhere is named below, and imported from here.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.util import LazyLoader, find_spec, module_from_spec
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from types import ModuleType

__all__ = [
    "access_pb2",
    "admin_failures",
    "asyncio",
    "backup_pb2",
    "cache_pb2",
    "cluster_pb2",
    "connection",
    "endpoint_syntax",
    "fitting",
    "identity",
    "load_on_use",
    "on_use",
    "placement_pb2",
    "polling",
    "recovery",
    "recovery_pb2",
    "shard_messages",
    "survey",
    "tracing_pb2",
]  # fmt: skip


def load_on_use(package: str, *names: str) -> None:
    """Exposes the named modules as attributes of `package`, to be loaded on first use."""
    for name in names:
        setattr(sys.modules[package], name, on_use(f"{package}.{name}"))


def on_use(name: str) -> ModuleType:
    """Returns a module that loads on first attribute access, using the recipe from importlib's docs."""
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


class _SdkModule:
    """A lazy proxy for an SDK module. Unlike `on_use`, it puts nothing into sys.modules.

    A generated module needs the modules that it imports to have run, because they register their messages.
    """

    def __init__(self, name: str) -> None:
        self._name = f"holdfast.{name}"

    def __getattr__(self, attribute: str) -> object:
        return getattr(import_module(self._name), attribute)


if TYPE_CHECKING:
    import asyncio

    from holdfast._admin import connection, identity, polling, recovery, survey
    from holdfast._admin import failures as admin_failures
    from holdfast._shared.documents import fitting
    from holdfast._shared.network import endpoints as endpoint_syntax
    from holdfast._shared.protocol import shard_messages
    from holdfast.v1 import (
        access_pb2,
        backup_pb2,
        cache_pb2,
        cluster_pb2,
        placement_pb2,
        recovery_pb2,
        tracing_pb2,
    )
else:
    asyncio = on_use("asyncio")
    admin_failures = _SdkModule("_admin.failures")
    connection = _SdkModule("_admin.connection")
    endpoint_syntax = _SdkModule("_shared.network.endpoints")
    fitting = _SdkModule("_shared.documents.fitting")
    identity = _SdkModule("_admin.identity")
    polling = _SdkModule("_admin.polling")
    recovery = _SdkModule("_admin.recovery")
    survey = _SdkModule("_admin.survey")
    shard_messages = _SdkModule("_shared.protocol.shard_messages")
    access_pb2 = _SdkModule("v1.access_pb2")
    backup_pb2 = _SdkModule("v1.backup_pb2")
    cache_pb2 = _SdkModule("v1.cache_pb2")
    cluster_pb2 = _SdkModule("v1.cluster_pb2")
    placement_pb2 = _SdkModule("v1.placement_pb2")
    recovery_pb2 = _SdkModule("v1.recovery_pb2")
    tracing_pb2 = _SdkModule("v1.tracing_pb2")
