"""Keys of arguments."""

from __future__ import annotations

import dataclasses
import enum
import functools
from datetime import date, datetime
from pathlib import PurePosixPath
from typing import Any

import pydantic
import pytest
from django.utils.datastructures import MultiValueDict
from holdfast import InvalidError
from holdfast.patterns._values.arguments import key_of
from holdfast.patterns._values.shapes import shape_of
from werkzeug.datastructures import MultiDict


@dataclasses.dataclass
class Query:
    text: Any

    @functools.cached_property
    def words(self):
        return self.text.split()


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr = pydantic.SecretStr("")
    tenant: int = pydantic.Field(0, exclude=True)


class Safe(str):
    __slots__ = ()


def test_keys_are_those_of_earlier_versions():
    """Otherwise they would not invalidate each other's entries."""
    arguments = [1, "a", None, (1, [2]), {"b": date(2026, 1, 2)}]
    assert key_of(arguments) == '1,"a",null,[1,[2]],dict(["b",date(2026-01-02)])'
    assert shape_of([1, "a", None, {"b": date(2026, 1, 2)}, {1}]) == ""


def test_different_arguments_differ_in_key_or_shape():
    """Also in fields that a model hides."""
    moment = datetime(2026, 10, 25, 2, 30)  # noqa: DTZ001
    values = [
        (1, 2), [1, 2], [(1,), [2]], [[1], (2,)], {"a": (1,)}, {"a": [1]}, "a", Safe("a"), PurePosixPath("a"),
        moment, moment.replace(fold=1), Query(1), Query(True), Query((1,)), Query([1]), Query(Query(1)),
        enum.Enum("State", "ON", module="users").ON, enum.Enum("State", "PAID", module="orders").PAID,
        Login(), Login(tenant=0), Login(tenant=1), Login(password="a"), Login(password="b"),
    ]  # fmt: skip
    assert len({(key_of([value]), shape_of([value])) for value in values}) == len(values)


def test_equal_records_have_one_key():
    """So that `invalidate` finds the entry."""
    query = Query("a b")
    assert query.words
    assert key_of([query, Login()]) == key_of([Query("a b"), Login(tenant=0)])


def test_a_key_shows_no_field_and_no_secret():
    """Keys appear in logs and listings."""
    assert "hunter" not in key_of([Query("hunter"), pydantic.SecretStr("hunter")])


def test_a_record_with_a_field_that_names_no_value_is_refused():
    """Such as a service with its session, or one that contains itself."""
    circle = Query(None)
    circle.text = circle
    for value in (Query(object()), circle):
        with pytest.raises(InvalidError, match="key="):
            key_of([value])


@pytest.mark.parametrize("kind", [MultiDict, MultiValueDict])
def test_each_value_of_a_repeated_query_parameter_counts(kind):
    """Their `items` show only one. Without repeats, the key is that of earlier versions."""
    tags = [[1], [2], [1, 2], [1, 3], [3, 2], [[1, 2]]]
    assert len({key_of([kind({"tag": each})]) for each in tags}) == len(tags)
    assert key_of([kind({"tag": [1]})]) == f'{kind.__name__}(["tag",1])'
