"""The prefixes of stored device data. Change queues recognise such data by these prefixes alone."""

from __future__ import annotations

from typing import Final

PLAIN, DEFLATED = b"\xffD\x01", b"\xffD\x02"
"""The prefixes of a document's stored value, which device_record.proto describes."""
DELETED_PREFIX: Final = b"\xffdeleted/"
"""The prefix that, with a device's name, forms the key for its deleted document's last version.

Such keys are written only if a key consisting of the bare prefix exists, which an MQTT bridge creates.
Programs that watch other namespaces expect only device names and the schema's key.
"""
