"""The JSON Schema of a namespace, which its desired settings must satisfy."""

from holdfast._shared.documents.schema.checking import (
    check,
    check_loaded,
    check_new,
    check_part,
    is_ready,
    is_slow,
    prepare,
)

__all__ = ["check", "check_loaded", "check_new", "check_part", "is_ready", "is_slow", "prepare"]
