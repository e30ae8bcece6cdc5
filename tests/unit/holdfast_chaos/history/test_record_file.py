"""Record files."""

from __future__ import annotations

import pytest
from holdfast_chaos.history.record import Event, Header, Type
from holdfast_chaos.history.record_file import RecordFile, load

pytestmark = pytest.mark.extended

HEADER = Header("0", 1, "register", (), 3, "again")
INVOKE = Event(1, Type.INVOKE, "get", 10, "k")


def test_an_invoke_is_flushed_before_its_request_is_sent(tmp_path):
    """If the recorder dies after `append`, the invoke is in the file. Replies may be missing."""
    path = tmp_path / "record.jsonl"
    with RecordFile(path, HEADER) as file:
        file.append(INVOKE)
        assert [event.type for event in load(path).events] == [Type.INVOKE]
        file.append(INVOKE._replace(type=Type.OK, time_ns=20))
        assert "2 events" in repr(file)

    assert [event.type for event in load(path).events] == [Type.INVOKE, Type.OK]


def test_an_existing_file_is_never_overwritten(tmp_path):
    """It may be another record."""
    path = tmp_path / "record.jsonl"
    path.write_text("mine")

    with pytest.raises(FileExistsError):
        RecordFile(path, HEADER)


def test_the_clock_does_not_go_backwards(tmp_path):
    """A reader would refuse the file."""
    with RecordFile(tmp_path / "record.jsonl", HEADER) as file:
        file.append(INVOKE)
        with pytest.raises(AssertionError):
            file.append(INVOKE._replace(time_ns=9))
