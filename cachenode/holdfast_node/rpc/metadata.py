"""Applies the metadata `holdfast-namespace` and checks `idempotency-key`, before a handler sees the call.

Invariant: a method of holdfast.v1 honours them or refuses them; only those about the whole cluster ignore
the namespace. Other services ignore both, because grpcurl sends its headers to server reflection too.
"""

from __future__ import annotations

from typing import Any, Final

from holdfast.errors import HoldfastError

from holdfast_node import limits
from holdfast_node.requests.call import IDEMPOTENCY_KEY, NAMESPACE_KEY, Metadata
from holdfast_node.requests.messages import invalid
from holdfast_node.requests.methods import Method
from holdfast_node.rpc import convert

# In these methods, the field `name` is a namespace. It has no default, so that none is deleted by accident.
_BY_NAME: Final = frozenset((
    "Placement/SetNamespace", "Placement/DeleteNamespace", "Placement/GetNamespaceFigures",
    "Placement/GetReadSample",
))  # fmt: skip
_NAMESPACE_CHARACTERS_MAX: Final = 255


def applied(metadata: Metadata, name: str, method: Method, data: bytes) -> bytes:
    """Validates the metadata, and returns the request with its namespace filled in.

    `name` has the form Service/Method. Raises INVALID if the metadata does not fit the call.
    """
    if metadata.idempotency_key is not None:
        _check_text(IDEMPOTENCY_KEY, metadata.idempotency_key, limits.IDEMPOTENCY_KEY_BYTES_MAX)
        if method.takes_stream:
            raise invalid(IDEMPOTENCY_KEY, f"cannot make {name} safe to retry: send it only with unary calls")
        if name == "Devices/SetSchema":
            raise invalid(IDEMPOTENCY_KEY, f"cannot make {name} safe to retry: set the schema without it")
        if not name.startswith(("Cache/", "Watch/", "Devices/")):
            raise invalid(
                IDEMPOTENCY_KEY,
                f"cannot make {name} safe to retry: send it only with calls for keys and devices",
            )
    if metadata.namespace is None:
        return data
    _check_text(NAMESPACE_KEY, metadata.namespace, _NAMESPACE_CHARACTERS_MAX)
    if name == "Cache/Stream":  # it fills in each frame
        return data
    if method.takes_stream:
        raise invalid(NAMESPACE_KEY, f"is not possible for {name}: name the namespace in each message")
    request = convert.parsed(method.request, data)
    named = _fill(name, request, metadata.namespace)
    if named and named != metadata.namespace:
        raise conflict(metadata.namespace, named)
    filled: bytes = request.SerializeToString()
    return filled


def conflict(namespace: str, named: str) -> HoldfastError:
    """Returns the error for a request that names a different namespace from its metadata."""
    return invalid(
        NAMESPACE_KEY, f"is {namespace!r}, but the request names {named!r:.80}: remove one of them"
    )


def _check_text(name: str, text: str, length_max: int) -> None:
    if not (0 < len(text) <= length_max and text.isascii() and text.isprintable()):
        raise invalid(name, f"must have 1 to {length_max} printable ASCII characters, but is {text!r:.60}")
    if "," in text:  # it joins repeated headers; a retry that adds its key again would count as another write
        raise invalid(name, f"must be sent once and have no comma, but is {text!r:.80}")


def _fill(name: str, request: Any, namespace: str) -> str:
    """Sets the request's namespace if it is absent. Returns the one that the request names."""
    if name in _BY_NAME:
        return str(request.name)
    part = request.key if name.startswith("Cache/") and hasattr(request, "key") else request
    if not hasattr(part, "namespace"):
        return ""
    if not isinstance(part.namespace, str):  # a message with the namespace's settings
        return str(part.namespace.name)
    if not getattr(request, "all_namespaces", False):
        part.namespace = part.namespace or namespace
    return str(part.namespace)
