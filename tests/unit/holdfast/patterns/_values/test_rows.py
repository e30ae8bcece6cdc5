"""Values that are written back to their rows."""

import json
from dataclasses import dataclass

import pydantic
import pytest
from holdfast._shared.row_json import with_zone
from holdfast.patterns._values.codec import Codec


@dataclass
class User:
    avatar: bytes
    email: str | None = None


class Model(pydantic.BaseModel):
    name: str = "Ann"
    email: str | None = None


def test_other_readers_see_plain_json():
    """The marks for the job are white space."""
    written = Codec(User, None).encode_bare(User(b"\0\1\2"), b"k")
    assert json.loads(written) == {"avatar": "AAEC", "email": None}


def test_the_mark_of_a_zone_changes_no_value():
    """Also one that the return type must not convert."""
    codec = Codec(tuple[str], None)
    assert codec.decode(with_zone(codec.encode_bare(["2030-01-31"], b"k"), "UTC")) == ["2030-01-31"]


def test_a_value_from_before_a_field_existed_is_a_miss():
    """The next save would write the default over the column."""
    codec = Codec(None, User, is_row=True)
    assert codec.decode(b'{"email": null, "avatar": ""}') == User(b"")
    with pytest.raises(ValueError, match="default"):
        codec.decode(b'{"avatar": ""}')


def test_a_none_that_the_loader_did_not_give_is_not_written():
    """Also after the value has been in the cache. One that is assigned is written."""
    codec = Codec(None, Model, is_row=True)
    value = codec.decode(codec.encode_bare(codec.decode(codec.encode(Model(), b"k").data), b"k"))
    assert json.loads(codec.encode_bare(value, b"k")) == {"name": "Ann"}
    value.email = None
    assert json.loads(codec.encode_bare(value, b"k")) == {"name": "Ann", "email": None}
