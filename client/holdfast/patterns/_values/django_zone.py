"""Tells the write-behind job which time zone Django uses in SQLite, which the file does not record."""

from __future__ import annotations

import re
import sys
from typing import Final

from holdfast._shared.row_json import with_zone

_TIME: Final = re.compile(rb'"\d{4}-?\d\d-?\d\d')


def marked(data: bytes) -> bytes:
    """Adds the time zone to a row's JSON if it may contain a time and the program uses Django on SQLite."""
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if settings is None or not settings.configured or not _TIME.search(data):
        return data
    zones = {
        each.get("TIME_ZONE") or "UTC"
        for each in settings.DATABASES.values()
        if re.search("sqlite|spatialite", each.get("ENGINE", ""))
    }
    if not zones:
        return data
    return with_zone(data, zones.pop() if settings.USE_TZ and len(zones) == 1 else "")
