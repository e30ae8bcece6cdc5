"""Authorizes calls of Devices.

A caller needs a permission on the document's key, or DEVICE for its own document.
"""

from __future__ import annotations

from typing import Any

from holdfast._shared.logged_keys import logged_device

from holdfast_node.requests.caller import Caller


def authorize(caller: Caller, namespace: str, method: str, request: Any) -> bool:
    """Checks the caller's permissions, and returns whether it is admitted only as the device.

    Raises HoldfastError if the call is denied.
    """
    act = f"Devices/{method}"
    grants = caller.grants(act)
    named = getattr(request, "selection", request)
    permissions = grants.to_keys(namespace)
    name = getattr(named, "device", getattr(named, "prefix", ""))
    may_read, may_write = (name.encode().startswith(prefixes) for prefixes in permissions)
    is_permitted = {
        "Get": may_read and (may_write or not getattr(request, "fetch", False)),
        "List": may_read,
        "Watch": may_read,
        "Import": may_write,
        "Delete": may_write,
        "Update": may_write and (may_read or not getattr(request, "with_documents", False)),
        "Sync": may_read and may_write,
        "GetSchema": any(permissions),
        "SetSchema": grants.administers(namespace),
        "Find": may_read,
        "Count": may_read,
        "WatchFleet": may_read,
        "History": may_read,
    }[method]
    if is_permitted:
        return False
    is_own = name == grants.device and grants.is_device_in(namespace)
    field = "device"
    if is_own:
        field = _field_denied_to_device(method, request)
    if not field:
        return True
    target = logged_device(name) if name else "all devices"
    if field != "device":
        target = f"{field} of {target}"
    refusal = caller.denied(
        f"call {act} for {target} in namespace {namespace[:80]!r}",
        {"act": act, "namespace": namespace[:80], "keys": [logged_device(name)]},
    )
    refusal.field = field
    raise refusal


def only_observes(caller: Caller, namespace: str, device: str) -> bool:
    """Returns whether the caller may read the document, but could not sync for the device."""
    grants = caller.grants("Devices/Watch")
    may_read, may_write = (device.encode().startswith(prefixes) for prefixes in grants.to_keys(namespace))
    return may_read and not may_write and not grants.is_device_in(namespace)


def _field_denied_to_device(method: str, request: Any) -> str:
    """Returns the part of the request that a device may not use, or '' if there is none."""
    if method == "Update" and request.HasField("connection"):
        return "connection"
    if method == "Update" and request.HasField("row"):
        return "row"
    if method == "Update":
        return next((name for name in ("desired", "labels", "reset_paths") if getattr(request, name)), "")
    if method == "Watch":
        return "labels" if request.section == "labels" else ""
    return "" if method in {"Get", "Sync"} else "device"
