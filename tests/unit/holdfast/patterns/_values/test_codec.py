"""What comes back is what went in. Each new `Codec` stands for another process."""

from __future__ import annotations

import collections
import dataclasses
import enum
import functools
import ipaddress
import itertools
import json
import pickle
import sys
import traceback
import types
from collections.abc import Awaitable
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, NewType, NotRequired, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest
from holdfast import InvalidError
from holdfast.patterns import JSON, PICKLE, TEXT, BadValueError, ChangedValueWarning, Serializer
from holdfast.patterns._values import tagged
from holdfast.patterns._values.codec import Codec
from holdfast.patterns._values.default import TAGGED, TYPED
from hypothesis import given, seed
from hypothesis import strategies as st

UserId = NewType("UserId", UUID)
MISSES = (KeyError, ValueError, msgspec.DecodeError)
TICKS = itertools.count()
TWICE = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))


class Role(enum.IntEnum):
    ADMIN = 1


class Right(enum.Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    y: int


class Row(TypedDict):
    price: Decimal


@dataclasses.dataclass(frozen=True)
class Product:
    price: Decimal
    since: date | None = None
    parts: tuple[Product, ...] = ()


@dataclasses.dataclass(frozen=True)
class Book(Product):
    pages: int = 0


@dataclasses.dataclass(slots=True)
class Stamped:
    tick: int = 0

    def __post_init__(self):
        self.tick = next(TICKS)


@dataclasses.dataclass
class Box[T]:
    item: T


@attrs.frozen
class Part:
    _number: int = attrs.field(converter=lambda number: number + 1)


class Packet(msgspec.Struct, rename="camel"):
    sent_at: datetime


class User(pydantic.BaseModel, extra="allow"):
    is_blocked: bool = pydantic.Field(False, alias="isBlocked")
    password: pydantic.SecretStr | None = None
    note: str = pydantic.Field("", exclude=True)
    cents: Annotated[int, pydantic.AfterValidator(lambda euros: euros * 100)] = 0
    home: pydantic.HttpUrl | None = None
    _visits: int = 0

    @pydantic.computed_field
    def is_free(self) -> bool:
        return not self.cents


class Admin(User):
    role: Role = Role.ADMIN


class Page[T](pydantic.BaseModel):
    items: list[T]


class Safe(str):
    __slots__ = ()


class Session:
    pass


class Seasonal(tzinfo):
    def utcoffset(self, moment):
        return moment and timedelta(hours=1)


def user():
    made = User(isBlocked=True, password="secret", note="n", cents=3, home="https://a.example/b", more=(1,))
    made._visits = 7
    return made


def circle():
    items = []
    items.append(items)
    return items


def elsewhere(annotation=None, function=None, **options):
    """The codec of a process that has cached nothing yet."""
    tagged._cached_here.clear()
    return Codec(annotation, function, **options)


def assert_same(found, value):
    assert (type(found), repr(found)) == (type(value), repr(value))
    assert found == value or "nan" in repr(value).lower()


TYPED_VALUES = [
    (Product, Product(Decimal("1.50"), date(2026, 1, 2), (Product(Decimal(1)),))),
    (list[Product] | None, [Product(Decimal(1))]),
    (Product, Book(Decimal(1), pages=3)),
    (Product | Point, Point(1, 2)),
    (Stamped, Stamped()),
    (Box[Point], Box[Point](Point(1, 2))),
    (Part, Part(1)),
    (Packet, Packet(TWICE)),
    (User, user()),
    (dict[int, User], {1: Admin()}),
    (Page[Point], Page[Point](items=[Point(1, 2)])),
    (Page[datetime], Page[datetime](items=["2026-01-01T00:00:00+02:00", datetime(2026, 1, 1, tzinfo=UTC)])),
    (pydantic.RootModel[Point], pydantic.RootModel[Point]((1, 2))),
    (datetime, TWICE),
    (datetime, datetime(2026, 1, 1, tzinfo=timezone(timedelta(hours=1), "CET"))),
    (Annotated[UserId, "a note"], UUID(int=7)),
    (Literal[Role.ADMIN], Role.ADMIN),
    (Right, Right.READ | Right.WRITE),
    (Row, {"price": Decimal(1), "more": 2}),
    (dict[int, int], {17: 30}),
    (dict, {17: (1, True, 1.0)}),
    (float, 1),
    (Decimal, "1.5"),
    (Decimal | str, Decimal("1.5")),
    (tuple[int, int], [1, 2]),
    (dict[str, int], {"a": None}),
    (Safe, Safe("<b>")),
    (Any, [float("nan"), {"$": "tuple", "v": []}, b"\0", Path("/a"), ipaddress.ip_interface("10.0.0.1/8")]),
    (Any, [collections.defaultdict(list, a=[1]), collections.Counter("aab"), collections.deque([1], 3)]),
    (Any, [collections.OrderedDict(b=1, a=2), types.SimpleNamespace(a=range(3))]),
]


@pytest.mark.parametrize(("annotation", "value"), TYPED_VALUES, ids=lambda each: type(each).__name__)
def test_a_value_comes_back_unchanged_in_another_process(annotation, value):
    """An earlier version reads the same value, or none."""
    data, returned = Codec(annotation, None).encode(value, b"k")
    assert_same(returned, value)
    assert_same(elsewhere(annotation).decode(data), value)
    if not data.startswith(b"\0"):
        assert_same(json.loads(data), value)
    else:
        with pytest.raises(ValueError):  # noqa: PT011
            json.loads(data)


def test_a_model_keeps_what_its_json_would_lose():
    """So do values that have no useful `repr`."""
    codec = Codec(User, None)
    found = codec.encode(user(), b"k").value
    assert (found.password.get_secret_value(), found._visits, found.cents) == ("secret", 7, 300)
    assert codec.encode(User(), b"k").value.model_fields_set == set()
    for value in (10**5000, memoryview(b"a").cast("c")):
        assert codec.encode(value, b"k").value == value


HASHABLE = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text() | st.binary()
    | st.decimals(allow_nan=False) | st.uuids() | st.dates() | st.times() | st.timedeltas() | st.fractions()
    | st.datetimes(timezones=st.sampled_from([None, UTC, TWICE.tzinfo])) | st.sampled_from(Role)
    | st.builds(Product, st.decimals(allow_nan=False)),
    lambda inner: st.tuples(inner, inner) | st.builds(Point, inner, inner) | st.frozensets(inner, max_size=1),
    max_leaves=3,
)  # fmt: skip
VALUES = st.recursive(
    HASHABLE,
    lambda inner: st.lists(inner) | st.dictionaries(st.just("$") | HASHABLE, inner) | st.builds(Box, inner),
    max_leaves=6,
)


@pytest.mark.slow
@seed(1)
@given(VALUES, st.sampled_from([None, *(annotation for annotation, _ in TYPED_VALUES)]))
def test_any_value_comes_back_unchanged_whatever_its_annotation(value, annotation):
    """With the same types at every depth."""
    codec = Codec(annotation, None)
    assert_same(codec.decode(codec.encode(value, b"k").data), value)


@pytest.mark.parametrize(
    ("annotation", "mark"), [(None, b""), (dict, b""), (dict[str, list[float]], b"\t"), (int, b"\t")]
)
def test_plain_json_is_stored_as_before(annotation, mark):
    """Other languages read it. White space says that it lacks the type which its loader declares."""
    codec, value = Codec(annotation, None), {"é": [1, None]}
    data = codec.encode(value, b"k").data
    assert (data, codec.decode(data)) == (b'{"\\u00e9":[1,null]}' + mark, value)


@pytest.mark.parametrize(
    ("annotation", "data", "value"),
    [
        (None, b'{"17":[1]}', {"17": [1]}),
        (dict[int, tuple[Role, Point]], b'{"17":[1,[1,2]]}', {17: (Role.ADMIN, Point(1, 2))}),
        (Product, b'{"price":"1.50","since":"2026-01-02"}', Product(Decimal("1.50"), date(2026, 1, 2))),
        (Page[int], b'{"items":[1]}', Page[int](items=[1])),
        (Point, b'"text"', None),
        (int | Role, b"1", None),
        (Page[pydantic.SecretStr], b'{"items":["**********"]}', None),
    ],
)
def test_plain_json_of_others_is_read_by_the_type_or_not_at_all(annotation, data, value):
    """None stands for a miss."""
    if value is None:
        with pytest.raises(MISSES):
            Codec(annotation, None).decode(data)
    else:
        assert_same(Codec(annotation, None).decode(data), value)


def plain(key) -> Product | None: ...
async def awaiting(key) -> list[Product]: ...
def awaitable(key) -> Awaitable[Product]: ...
def batch(keys) -> dict[int, Product]: ...


class Repository:
    def find(self, key) -> Product: ...
    def __call__(self, key) -> Product: ...


@pytest.mark.parametrize(
    "function",
    [
        plain,
        awaiting,
        awaitable,
        batch,
        functools.partial(functools.lru_cache(plain)),
        Repository(),
        Repository().find,
        Product,
    ],
    ids=lambda function: type(function).__name__,
)
def test_the_type_is_that_of_any_callable(function):
    """The value has the form that msgspec reads."""
    value = [Product(Decimal(1))] if function is awaiting else Product(Decimal(1))
    data = Codec(None, function, is_batch=function is batch).encode(value, b"k").data
    assert data.startswith(TYPED)
    assert elsewhere(None, function, is_batch=function is batch).decode(data) == value


def test_a_cache_without_a_type_reads_what_the_loader_of_a_call_has_stored():
    """As `get` does after `get_or_set`. The loader's type is resolved once."""
    codec, load = Codec(None, None), functools.partial(plain, 1)
    data = codec.for_call(load).encode(Product(Decimal(1)), b"k").data
    assert codec.decode(data) == elsewhere().for_call(load).decode(data) == Product(Decimal(1))
    assert codec.for_call(functools.partial(plain, 2)) is codec.for_call(load)


def test_a_class_that_only_type_checkers_import_is_found_by_its_name():
    """Among the modules that are loaded."""
    function = types.FunctionType(plain.__code__, {})
    function.__annotations__ = {"return": "list[models.Product]"}
    data = Codec(None, function).encode([Product(Decimal(1))], b"k").data
    assert elsewhere(None, function).decode(data) == [Product(Decimal(1))]


def test_without_a_type_a_process_reads_only_classes_that_it_has_cached():
    """Stored bytes choose neither a class nor an import."""
    data = Codec(None, {}.get).encode(Point(1, 2), b"k").data
    reader = elsewhere(None, {}.get)
    for unknown in (data, TAGGED + b'{"$":"0","v":[null]}\n[["this:s:0",[]]]'):
        with pytest.raises(KeyError):
            reader.decode(unknown)
    assert "this" not in sys.modules
    Codec(None, None).encode(Point(3, 4), b"k")
    assert_same(reader.decode(data), Point(1, 2))


@pytest.mark.parametrize("form", ["typed", "tagged", "pickle"])
def test_a_value_of_a_class_that_has_changed_is_a_miss(form, monkeypatch):
    """The new field would have its default, or be missing."""

    def deploy(*fields):
        kind = dataclasses.make_dataclass("Account", fields)
        kind.__module__ = "deployed"
        monkeypatch.setitem(sys.modules, "deployed", types.SimpleNamespace(Account=kind, __spec__=None))
        return kind, elsewhere(PICKLE if form == "pickle" else kind)

    kind, codec = deploy(("since", Any))
    data = codec.encode(kind(1 if form == "typed" else TWICE), b"k").data
    assert deploy(("since", Any))[1].decode(data)
    with pytest.raises(MISSES):
        deploy(("since", Any), ("is_blocked", bool, False))[1].decode(data)


@pytest.mark.parametrize(
    ("value", "told"),
    [
        ({"a": [Box(Session())]}, r"value\[\.\.\.\]\[0\].item holds an object of type Session.*PICKLE"),
        (datetime(2026, 1, 1, tzinfo=Seasonal()), "Seasonal"),
        (collections.defaultdict(lambda: 1, a=b""), "function"),
        (circle(), "contains itself"),
    ],
    ids=["object", "zone", "factory", "cycle"],
)
def test_a_value_that_cannot_be_rebuilt_is_refused(value, told):
    """The error says where and why."""
    with pytest.raises(BadValueError, match=told):
        Codec(None, None).encode(value, b"k")


def test_a_value_that_only_looks_like_json_is_refused_too_but_a_load_returns_it(caplog):
    """The load warns once, and the value is not cached."""
    codec, value = Codec(None, None), collections.defaultdict(lambda: 1)
    with pytest.raises(BadValueError, match="cannot be serialized"):
        codec.encode(value, b"k")
    with pytest.warns(ChangedValueWarning, match="are not cached"):
        assert codec.encode_loaded(value, b"k").value is value
    assert codec.encode_loaded(value, b"k").data is None
    assert len(caplog.records) == 1


@pytest.mark.parametrize("value", [{17: 30}, [(1, 2)], {"a": Role.ADMIN}], ids=repr)
@pytest.mark.parametrize("serializer", [JSON, json], ids=["JSON", "module"])
def test_a_chosen_serializer_may_convert_what_is_set_but_never_what_is_loaded(serializer, value):
    with pytest.warns(ChangedValueWarning, match=r"changes .*value\["):
        data, returned = Codec(serializer, None).encode(value, b"k")
    assert_same(returned, json.loads(data))

    with pytest.warns(ChangedValueWarning, match=r"not cached \(value\["):
        data, returned = Codec(serializer, None).encode_loaded(value, b"k")
    assert data is None
    assert returned is value


def quoting(value):
    raise ValueError(f"cannot write {value}")


@pytest.mark.parametrize(
    ("serializer", "value"),
    [
        (None, {"hunter2": Session()}),
        (JSON, {"hunter2": (1,)}),
        (JSON, {("hunter2",): 1}),
        (Serializer(quoting, bytes), "hunter2"),
        (Serializer(str, int), "hunter2"),
    ],
)
def test_no_warning_or_error_shows_a_key_or_a_value(serializer, value, caplog):
    codec, key, told = Codec(serializer, None, prefix=b"shop.user/"), b"shop.user/hunter2", []
    with pytest.warns(ChangedValueWarning, match="shop.user/#"):  # noqa: PT031 - each of them may warn
        for encode in (codec.encode_loaded, codec.encode, codec.encode_bare):
            try:
                encode(value, key)
            except BadValueError as error:
                told += traceback.format_exception(error)
    assert "hunter2" not in "".join(told) + caplog.text


def test_an_object_that_loses_a_field_is_not_cached():
    """Pydantic writes a field under its name and reads it under its alias."""

    class Account(pydantic.BaseModel):
        is_blocked: bool = pydantic.Field(False, alias="isBlocked")

    codec = Codec(Serializer(Account.model_dump_json, Account.model_validate_json), None)
    assert codec.encode(Account(), b"k").data
    with pytest.warns(ChangedValueWarning, match=r"not cached \(value.is_blocked"):
        assert codec.encode(Account(isBlocked=True), b"k") == (None, Account(isBlocked=True))
    with pytest.raises(ValueError, match="would differ"):
        Codec(Account, None).decode(b'{"is_blocked":true}')


class Array:
    __hash__ = None

    def __eq__(self, other):
        raise ValueError("ambiguous")


@pytest.mark.parametrize("value", [Session(), Array(), Box(float("nan"))], ids=type)
def test_values_without_equality_cause_no_warning(value):
    """Their serializer is trusted."""
    serializer = Serializer(pickle.dumps, functools.partial(pickle.loads))
    assert Codec(serializer, None).encode(value, b"k").data


def test_a_serializer_that_makes_a_class_of_its_own_converts_on_purpose():
    """There is no warning."""
    serializer = Serializer(json.dumps, lambda data: Point(**json.loads(data)))
    assert_same(Codec(serializer, None).encode({"x": 1, "y": 2}, b"k").value, Point(1, 2))


def test_pickles_are_those_of_the_standard_library():
    """So processes with `Serializer(pickle.dumps, pickle.loads)` share the entries."""
    codec = Codec(PICKLE, None)
    assert pickle.loads(codec.encode(Point(1, 2), b"k").data) == codec.decode(pickle.dumps(Point(1, 2)))


def test_serializers_do_not_mix():
    """Text is no serializer, and a form of the default one is no text."""
    with pytest.raises(InvalidError, match="serializer"):
        Codec("json", None)
    with pytest.raises(ValueError, match="another serializer"):
        Codec(TEXT, None).decode(Codec(None, None).encode((1,), b"k").data)


def test_stored_text_is_not_taken_for_base64():
    """Earlier versions could not store bytes as JSON, so their value is read as it is."""
    codec = Codec(bytes, None)
    assert [codec.decode(b'"abcd"'), codec.decode(b'{"a":1}')] == ["abcd", {"a": 1}]
    assert codec.decode(codec.encode(b"\xff", b"key").data) == b"\xff"


class Before(TypedDict):
    id: int
    note: NotRequired[str]


class After(Before):
    email: str


@pytest.mark.parametrize("row", [{"id": 1}, {"id": 1, "more": 2}, {"id": None}, {"id": Decimal(1)}], ids=str)
def test_a_dict_without_a_new_required_key_is_a_miss_in_every_stored_form(row):
    data = Codec(list[Before] | None, None).encode([row], b"k").data
    assert Codec(list[Before], None).decode(data) == [row]
    with pytest.raises((ValueError, msgspec.MsgspecError)):
        Codec(list[After] | None, None).decode(data)


@pytest.mark.parametrize("row", [{}, {"other": Decimal(1)}], ids=str)
def test_a_dict_whose_own_loader_leaves_out_a_key_is_cached(row):
    codec = Codec(Before, None)
    assert codec.decode(codec.encode(row, b"k").data) == row
