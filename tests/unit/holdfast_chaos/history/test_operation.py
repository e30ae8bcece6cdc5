"""Joining events to operations."""

from __future__ import annotations

import pytest
from holdfast_chaos.history.operation import FOREVER, notes, pair, text_of
from holdfast_chaos.history.record import Event, RecordError, Type

pytestmark = pytest.mark.extended

PUT = Event(1, Type.INVOKE, "put", 10, "k", "v", line=2)
OK = Event(1, Type.OK, "put", 20, "k", revision=3, node=2, line=3)


def problem(*events: Event) -> str:
    with pytest.raises(RecordError) as found:
        pair(events)
    return str(found.value)


def test_a_reply_closes_the_operation_of_its_process():
    """Replies may come in any order across processes."""
    other = PUT._replace(process=2)
    operations = pair([PUT, other, OK._replace(process=2, time_ns=15), OK])

    assert [(o.invoke.process, o.start_ns, o.end_ns) for o in operations] == [(1, 10, 20), (2, 10, 15)]


def test_an_unknown_outcome_never_ends():
    """After `info`, or without any reply."""
    told = pair([PUT, OK._replace(type=Type.INFO)])[0]
    untold = pair([PUT])[0]

    assert (told.end_ns, untold.end_ns) == (FOREVER, FOREVER)
    assert untold.outcome is Type.INFO


def test_a_process_has_one_operation_in_flight():
    """Otherwise it would be unclear which operation a reply belongs to."""
    again = "line 3: process 1 sends a request while another one is in flight"
    assert problem(PUT, PUT._replace(line=3)) == again
    assert problem(OK) == "line 3: process 1 gets a reply without a request in flight"
    assert problem(PUT, OK, OK._replace(line=4)) == (
        "line 4: process 1 gets a reply without a request in flight"
    )


def test_an_unknown_outcome_retires_the_process():
    """Its operation could still take effect during the next one."""
    told = problem(PUT, OK._replace(type=Type.INFO), PUT._replace(line=4))

    assert told == "line 4: process 1 sends a request after an unknown outcome retired it"


def test_a_reply_matches_its_request():
    """Another operation or key is an error of the recorder."""
    assert problem(PUT, OK._replace(key="other")).startswith("line 3: process 1 sent put k")
    assert problem(PUT, OK._replace(f="get")).startswith("line 3: process 1 sent put k")
    assert pair([PUT, OK._replace(key=None)])[0].is_ok


def test_notes_are_not_operations():
    note = Event(0, Type.NOTE, "fault", 12, value={})

    assert pair([PUT, note, OK])[0].end_ns == 20
    assert notes([PUT, note, OK]) == (note,)


def test_an_operation_fits_on_one_line():
    """With its line number, interval, process, request and result."""
    told = text_of(pair([PUT._replace(expect=4), OK])[0])
    read = pair([Event(3, Type.INVOKE, "get", 10, "k", level="ANY"), Event(3, Type.OK, "get", 20, "k")])[0]

    assert "line 2: [0.000, 0.000] ms  process 1  put k v if at 4 -> ok @3 from node 2" in told
    assert text_of(read).endswith("process 3  get k ANY -> ok None")
    assert text_of(pair([PUT])[0]).endswith("put k v -> no answer")
    assert len(text_of(pair([PUT._replace(value="x" * 500)])[0])) < 150


def test_a_process_without_a_session_is_a_session():
    """Session guarantees apply to it."""
    assert pair([PUT])[0].session == "process 1"
    assert pair([PUT._replace(session="s")])[0].session == "s"
