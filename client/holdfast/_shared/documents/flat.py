"""A fast path that patches a flat section and finds its changes without parsing its JSON.

Most syncs need nothing more. A section is *flat* if it has no inner object and no deleted field, and
`SEPARATOR` occurs only between its fields. A function that cannot handle its input changes nothing and
returns None, and the caller falls back to `Section`.

Invariant: the results and the stored bytes are the same as with `Section`.
"""

from __future__ import annotations

import operator
from bisect import bisect_right
from itertools import accumulate
from json.encoder import encode_basestring
from typing import Final

from holdfast._shared.documents import patches
from holdfast._shared.documents.section import TRAIL_MAX, store_stamps
from holdfast.v1.device_record_pb2 import DeviceRecord

SEPARATOR: Final = ',"'
"""The text before each field but the first.

It can also occur in a list, or where a string ends with a comma.
"""
PATCH_FIELDS_MAX: Final = 8
"""The largest patch for this path.

Each field costs a search of the text, so `Section` is faster for larger patches.
"""


def _is_flat(stored: DeviceRecord.Section, text: str, count: int) -> bool:
    """Returns whether a section with this JSON text and `count` stamps is flat."""
    return text.rfind("{") == 0 and text.count(SEPARATOR) + 1 == count and not stored.deleted


def changes_since(stored: DeviceRecord.Section, revision: int) -> str | None:
    """Returns a flat section's JSON patch since a revision, or None if this fast path does not apply."""
    text, used = stored.json, stored.stamps[:]
    if not _is_flat(stored, text, len(used)) or revision not in accumulate(stored.trail[:], operator.sub):
        return None
    first, fields = bisect_right(stored.revisions[:], revision), text[2:-1].split(SEPARATOR)
    newer = [fields[at] for at, index in enumerate(used) if index >= first]
    return f'{{"{SEPARATOR.join(newer)}}}' if newer else "{}"


def patch(section: str, stored: DeviceRecord.Section, given: patches.Json, age_ms: int) -> bool | None:
    """Patches a flat section, and returns whether it changed, or None if this fast path does not apply.

    Raises INVALID if the result exceeds a limit.
    """
    if len(given) > PATCH_FIELDS_MAX:
        return None
    text, used, revisions, times_ms = stored.json, stored.stamps[:], stored.revisions[:], stored.times_ms[:]
    index = len(revisions)
    if not _is_flat(stored, text, len(used)) or max(used) >= index or len(times_ms) != index:
        return None
    fields = f",{text[1:-1]}"  # now the first field has a separator too
    for name, value in given.items():
        if value is None or type(value) is dict:
            return None
        start = f",{encode_basestring(name)}:"
        if SEPARATOR in (field := start + patches.dumps(value))[1:]:
            return None
        before, found, rest = fields.partition(start)
        old, separator, after = rest.partition(SEPARATOR)
        if not found:
            fields += field
            used.append(index)
        elif start + old != field:
            fields = f"{before}{field}{separator}{after}"
            used[before.count(SEPARATOR)] = index
    if index not in used:
        return False
    patches.check_count(len(used), section, "would have")
    stored.json = patches.within_size(f"{{{fields[1:]}}}", section, "would have")
    last, trail = revisions[-1], stored.trail[:]
    stored.trail[:] = [last, last - trail[0], *trail[1 : TRAIL_MAX[section] - 1]] if trail else [last]
    store_stamps(stored, used, [*revisions, 0], [*times_ms, age_ms])
    return True
