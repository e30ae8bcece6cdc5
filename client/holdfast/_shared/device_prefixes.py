"""The bytes with which the stored data of devices begins. Change queues recognise it by them alone."""

from __future__ import annotations

from typing import Final

PLAIN, DEFLATED = b"\xffD\x01", b"\xffD\x02"
"""Of the value of a document: see device_record.proto."""
DELETED_PREFIX: Final = b"\xffdeleted/"
"""Followed by a device's name: the key that keeps the last version of its deleted document.

Such keys are written only if the key without a name exists, which an MQTT bridge writes. Programs that watch
other namespaces expect no key but the schema's beside the names of devices.
"""
