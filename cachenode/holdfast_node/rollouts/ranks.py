"""The order in which devices get a change: recently heard devices first, and otherwise random.

An offline device wastes its slot in a stage, because that slot is never given to another device.
"""

from __future__ import annotations

import zlib
from collections import Counter
from typing import Final

from holdfast._shared.documents.document import Document
from holdfast._shared.rollouts import RANK_MAX

RANKS_PER_AGE: Final = 1024
"""The number of ranks in one age class."""
NEVER_HEARD: Final = RANK_MAX // RANKS_PER_AGE
MINUTE_MS: Final = 60_000
PARTIAL_AGES: Final = 8
"""A device that would try only some of the defaults comes after those that were heard within two hours."""


def rank_of(document: Document, began_ms: int, is_partial: bool = False) -> int:
    """Returns a device's rank, by how long it had been silent when the rollout began.

    The age classes are under 1 minute, under 2, 4, 8 and so on. Ages count from the rollout's start, so a
    rank never rises.
    """
    heard_ms = document.heard_ms
    age = NEVER_HEARD
    if heard_ms:
        silent_minutes = max(0, began_ms - heard_ms) // MINUTE_MS
        age = silent_minutes.bit_length()
    if is_partial:
        age += PARTIAL_AGES
    age = min(age, NEVER_HEARD)
    within_age = zlib.crc32(f"{document.device} {began_ms}".encode()) % RANKS_PER_AGE
    return age * RANKS_PER_AGE + within_age


def cuts_of(ranks: Counter[int], canary: int) -> list[int]:
    """Returns the rank thresholds that cover `canary` devices, twice as many, four times and so on."""
    assert canary > 0, "a canary of nobody would never double"
    cuts = list[int]()
    seen = 0
    for rank in sorted(ranks):
        seen += ranks[rank]
        while seen >= canary << len(cuts):
            cuts.append(rank)
    return cuts
