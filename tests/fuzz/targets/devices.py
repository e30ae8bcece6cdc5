"""Patches of devices: INVALID, or a sync carries them to the device."""

from __future__ import annotations

import json
from contextlib import nullcontext
from functools import partial

from holdfast._shared.documents import patches
from holdfast._shared.documents.document import Document
from holdfast.errors import InvalidError

SEEDS = [b'{"a":{"b":null,"c":{}},"d":[1.5e3,null,{"e":true}],"\\u00e9\\ud83d\\ude00":"x"}', b'{"a":7}']
BEFORE = {"a": {"b": 1, "c": 2}, "d": 3}


def check(data: bytes) -> bool:
    document = Document("d", b"", 0, 1)
    try:
        patch = patches.patch_of(data.decode(errors="replace"), "desired")
        for revision, each in enumerate((BEFORE, patch), 1):
            point = document.changes("desired", "")["point"]
            document.patch("desired", each, replace=False)
            document = Document("d", document.encoded(), revision, 1)
    except InvalidError:
        return False
    missed = json.loads(document.changes("desired", point).get("patch", "{}"))
    assert patches.merged(BEFORE, missed) == patches.merged(BEFORE, patch)
    return True


running = partial(nullcontext, check)
