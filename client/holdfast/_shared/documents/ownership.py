"""Refuses the writes of what a followed table owns: the devices' own values, and perhaps their labels."""

from __future__ import annotations

from collections.abc import Container

from holdfast._shared.device_rules import OwningTable
from holdfast._shared.documents import patches, rows
from holdfast._shared.protocol.argument_types import invalid
from holdfast.v1.device_record_pb2 import DeviceRecord


def check_write(
    namespace: str, table: OwningTable | None, sections: Container[str], job_id: str = ""
) -> None:
    """Raises INVALID if a write of these sections is not the writer's to make. A job gives its id."""
    if job_id:
        if table is None or table.job_id != job_id:
            raise invalid("row.job_id", "the namespace does not follow the table of this job")
    elif table is not None and "desired" in sections:
        raise table.refusal("the settings of its devices", namespace)
    elif table is not None and table.has_labels and "labels" in sections:
        raise table.refusal("the labels of its devices", namespace)


def check_deletion(namespace: str, table: OwningTable, device: str, record: DeviceRecord) -> None:
    """Raises INVALID if the device has a row."""
    if device.startswith(table.prefix) and record.HasField("row_version") and not rows.is_deleted(record):
        raise table.refusal("this device", namespace)


def is_acknowledgement(patch: patches.Json, desired: patches.Json) -> bool:
    """Returns whether a patch only deletes desired values, or sets them to what they already are."""
    for path, value in patches.fields(patch).items():
        if value is None:
            continue
        wanted = patches.at(desired, path)
        if wanted is None or not patches.agrees(wanted, value):
            return False
    return True
