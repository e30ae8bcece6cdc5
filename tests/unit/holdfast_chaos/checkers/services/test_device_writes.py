"""The checker of device writes, on histories that it must accept or reject."""

import pytest
from holdfast_chaos.checkers.services import device_writes
from holdfast_chaos.history.record import Event, Type


def call(name, began, ended, **answer):
    value = {"call": name, "began_ns": began, "is_known": True, **answer}
    return Event(0, Type.NOTE, device_writes.CALL, ended, key="lamp", value=value)


def update(field, began, ended, version, *, created=False):
    return call("update", began, ended, field=field, version=version, created=created)


def delete(began, ended, *, deleted=True):
    return call("delete", began, ended, deleted=deleted)


def get(at, fields, version=None):
    return call("get", at, at, fields=list(fields), version=version)


def is_rejected(history):
    return device_writes.check([CREATED, *history]).verdict == "invalid"


CREATED = update("a", 0, 1, 1, created=True)
UNKNOWN = call("update", 2, 3, field="b", is_known=False)
VALID = {
    "a late answer": [
        update("b", 2, 9, 2),
        delete(3, 4),
        update("c", 5, 6, 3, created=True),
        get(10, "c", 3),
    ],
    "racing deletes": [delete(2, 5), delete(3, 4, deleted=False), get(6, "")],
    "a report": [call("report", 2, 3, field="b"), update("c", 4, 5, 3)],
    "an unknown write that took effect": [UNKNOWN, update("c", 4, 5, 3), get(6, "abc", 3)],
    "an unknown write that did not": [UNKNOWN, update("c", 4, 5, 2), get(6, "ac", 2)],
    "a delete that found a later document": [
        delete(2, 3),
        delete(4, 9),
        update("b", 5, 6, 2, created=True),
        get(10, ""),
    ],
}
INVALID = {
    "a later write's version": [update("b", 2, 9, 3), update("c", 3, 4, 3)],
    "no version": [update("b", 2, 3, 0)],
    "a version that starts again": [delete(2, 3), update("b", 4, 5, 1, created=True)],
    "a forgotten creation": [delete(2, 3), update("b", 4, 5, 2)],
    "an update twice": [update("b", 2, 9, 2), get(3, "ab", 2), delete(4, 5), get(10, "b", 3)],
    "a report twice": [call("report", 2, 9, field="b"), get(3, "ab", 2), delete(4, 5), get(10, "b", 3)],
    "an unknown write twice": [UNKNOWN, get(4, "ab", 2), delete(5, 6), get(7, "b", 3)],
    "two deletes of one document": [delete(2, 5), delete(3, 4)],
    "a delete that denies its work": [
        delete(2, 3),
        delete(4, 9, deleted=False),
        call("report", 5, 6, field="b"),
        get(10, ""),
    ],
    "a lost update": [update("b", 2, 3, 2), get(4, "a", 1)],
    "a lost delete": [delete(2, 3), get(4, "a", 1)],
    "a delete twice": [
        delete(2, 9),
        get(3, ""),
        update("b", 4, 5, 2, created=True),
        get(6, "b", 2),
        get(10, ""),
    ],
    "an update that returns after a later delete": [update("b", 2, 3, 2), delete(4, 5), get(6, "b", 3)],
    "an invented field": [get(2, "az", 1)],
    "a delete that overlooks the document": [delete(2, 3, deleted=False)],
}


@pytest.mark.parametrize("name", [*VALID, *INVALID])
def test_a_history_is_rejected_unless_an_order_explains_its_answers(name):
    history = (VALID | INVALID)[name]

    assert is_rejected(history) == (name in INVALID)


def test_a_run_is_void_without_a_recreated_document():
    history = [CREATED, *VALID["a late answer"]]

    assert device_writes.check(history).verdict == "valid"
    assert device_writes.check([CREATED, *VALID["racing deletes"]]).verdict == "void"
