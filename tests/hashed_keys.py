"""The form in which logs name a key or a device, computed without the product."""

from __future__ import annotations

import hashlib


def hashed(key: str) -> str:
    return "#" + hashlib.sha256(key.encode()).hexdigest()[:8]
