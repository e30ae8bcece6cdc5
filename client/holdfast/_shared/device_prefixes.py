"""The bytes with which the stored data of devices begins. Change queues recognise it by them alone."""

from __future__ import annotations

from typing import Final

PLAIN, DEFLATED = b"\xffD\x01", b"\xffD\x02"
"""The prefixes of a document's stored value, which device_record.proto describes."""
DELETED_PREFIX: Final = b"\xffdeleted/"
"""The prefix that, with a device's name, forms the key for its deleted document's last version.

Such keys are written only if the key without a name exists, which an MQTT bridge writes. Programs that watch
other namespaces expect no key but the schema's beside the names of devices.
"""
