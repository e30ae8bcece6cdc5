"""Lets a feature guard the methods of a service that does not know it.

A guard takes the place of a unary handler. It refuses the call, or passes it on and may add steps around it.
It runs on the node that the caller has asked, after the check of permissions, and again on a node to which
the call is forwarded. `Call.is_forwarded` tells the two apart.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Any

from holdfast_node.requests.call import Call
from holdfast_node.requests.methods import Handler, Method

Guard = Callable[[Handler, Any, Call], Awaitable[Any]]
"""A function that is called with the guarded handler and that handler's arguments."""
Guards = Mapping[str, Guard]
"""A feature's guards, keyed by SERVICE/METHOD."""


def guarded(methods: Iterable[Method], *features: Guards) -> list[Method]:
    """Wraps the methods in the guards of these features. The first feature sees a call first."""
    by_path = {method.path: method for method in methods}
    for guards in reversed(features):
        for name, guard in guards.items():
            method = by_path[f"/holdfast.v1.{name}"]
            assert not any((method.is_quick, method.takes_stream, method.gives_stream)), "it is unary"
            by_path[method.path] = method._replace(serve=partial(_run, guard, method.serve))
    return list(by_path.values())


async def _run(guard: Guard, proceed: Handler, request: Any, call: Call) -> Any:
    call.is_forwarded = call.is_forwarded and call.caller.is_node  # anybody can send that metadata
    return await guard(proceed, request, call)
