"""holdfast_cli.files.redis: dumps are read as their tools mean them, or a key is reported."""

from __future__ import annotations

import gzip
import itertools
import json
import struct
import time

import pytest
from holdfast_cli.files.errors import FileError
from holdfast_cli.files.expiry import ttl_now_ms
from holdfast_cli.files.redis.checksums import crc64

from tests.unit.holdfast_cli.files.reading import Read

HOUR_MS = 3_600_000
BINARY = b"\x80\x00\r\n*1\r\n\xff"


def later(ms: int = HOUR_MS) -> int:
    return round(time.time() * 1000) + ms


def stored(read: Read) -> dict[bytes, tuple[bytes, int | None]]:
    """Key -> value, and whole hours to live."""
    return {row.key: (row.value, row.ttl_ms and round(row.ttl_ms / HOUR_MS)) for row in read.rows}


def resp(*commands: str | list[bytes]) -> bytes:
    split = [command.encode().split() if isinstance(command, str) else command for command in commands]
    return b"".join(
        b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
        for words in split
    )


def lines(*rows: dict) -> str:
    return "".join(json.dumps(row) + "\n" for row in rows)


def snapshot(*, keys: int = 4) -> bytes:
    """Version 9, without a checksum: a string that expires, one that has expired, a binary one, a hash."""
    text = lambda data: bytes([len(data)]) + data
    expires = lambda ms: b"\xfc" + struct.pack("<Q", ms)
    return b"".join([
        b"REDIS0009", b"\xfe\x00\xfb", bytes([keys, 2]),
        expires(later()), b"\x00", text(b"hour"), text(b"1"),
        expires(1000), b"\x00", text(b"gone"), text(b"2"),
        b"\x00", text(b"ever"), text(BINARY),
        b"\x04", text(b"hash"), b"\x01", text(b"a"), text(b"b"),
        b"\xff", bytes(8),
    ])  # fmt: skip


def dumps() -> dict[str, str]:
    """The same four keys, in the form of each tool."""
    ruby = lambda key, kind, value, ttl: {
        "db": 0,
        "key": key,
        "ttl": ttl,
        "type": kind,
        "value": value,
        "size": 1,
    }
    riot = lambda key, kind, value, ttl: {"key": key, "type": kind, "value": value, "ttl": ttl}
    keys = [
        ("ever", "string", "it's\n"),
        ("hour", "string", "1"),
        ("gone", "string", "2"),
        ("hash", "hash", {"a": "b"}),
    ]
    timed = lambda *ttls: [(*key, ttl) for key, ttl in zip(keys, ttls, strict=True)]
    python = {
        key: {"type": kind, "value": value, "ttl": ttl, "expireat": time.time() + ttl}
        for key, kind, value, ttl in timed(-0.001, 3599.9, -0.002, -0.001)
    }
    in_go = [
        {"db": 0, "key": key, "size": 60, "type": kind, "hash" if kind == "hash" else "value": value}
        | ({"expiration": time.strftime("%FT%T.5Z", time.gmtime(at / 1000))} if at else {})
        for key, kind, value, at in timed(None, later(), 1000, None)
    ]
    return {
        "ruby": lines(*(ruby(*key) for key in timed(-1, 3600, -2, -1))),
        "riot": json.dumps([riot(*key) for key in timed(-1, later(), later(-1), -1)]),
        "python": json.dumps(python),
        "python, pretty": json.dumps(python, indent=2, sort_keys=True),
        "python, other order": json.dumps(
            {key: dict(reversed(each.items())) for key, each in python.items()}
        ),
        "rdb in go": json.dumps(in_go, indent=0),
        "node": "SET     ever 'it\\'s\n'\nSET     hour 1\nEXPIRE  hour 3600\nSET gone 2\nEXPIREAT gone 1\n"
        "DEL     hash\nHMSET   hash a b\n",
        "redis-cli": 'SELECT 0\r\nSET "ever" "it\\x27s\\n"\r\n'
        "SETEX hour 3600 1\r\n\r\nSET gone 2 PXAT 1\r\nHSET hash a b",
    }


@pytest.mark.parametrize("tool", dumps())
def test_each_tool_gives_the_same_rows(tool):
    """Each has its own way to say never, in an hour, and expired."""
    read = Read(dumps()[tool], ttls_from="now")

    assert stored(read) == {b"ever": (b"it's\n", None), b"hour": (b"1", 1), b"hash": (b'{"a":"b"}', None)}
    assert (read.bad, read.remarks) == ({}, ["b'gone': the key has expired and is left out"])


@pytest.mark.parametrize("pack", [bytes, gzip.compress, lambda piped: piped + b"5e" * 20])
def test_a_snapshot_is_read(pack):
    """With binary values, and the time that keys have left."""
    read = Read(pack(snapshot()))

    assert stored(read) == {b"hour": (b"1", 1), b"ever": (BINARY, None), b"hash": (b'{"a":"b"}', None)}
    assert read.bad == {}


def test_a_snapshot_must_match_its_checksum():
    """Redis 7.0.15 has written this one."""
    whole = bytes.fromhex(
        "524544495330303130fa0972656469732d76657206372e302e3135fa0a72656469732d62"
        "697473c040fa056374696d65c222323d6bfa08757365642d6d656dc240550e00fa08616f"
        "662d62617365c000fe00fb01000005707269636506746869727479ff8f55055dab50e16e"
    )

    assert [Read(data).keys for data in (whole, whole + b"5e" * 20)] == [{"price": "thirty"}] * 2
    for damaged in (whole.replace(b"thirty", b"thirsy"), whole[:-1], whole[:-8]):
        with pytest.raises(FileError, match="its checksum is"):
            Read(damaged)


def test_no_damaged_byte_of_a_snapshot_goes_unnoticed():
    content = snapshot()[:-8]
    whole = content + struct.pack("<Q", crc64(content))
    for at, bit in itertools.product(range(9, len(whole)), (1, 16, 128)):
        with pytest.raises(FileError):
            Read(whole[:at] + bytes([whole[at] ^ bit]) + whole[at + 1 :])


@pytest.mark.parametrize("tool", ["ruby", "node", "redis-cli"])
def test_a_remaining_time_counts_from_when_the_dump_was_made(tool):
    def made(hours_ago):
        return time.strftime("%FT%TZ", time.gmtime(time.time() - 3600 * hours_ago))

    recent, old = (Read(dumps()[tool], ttls_from=made(hours)) for hours in (0.75, 2))

    assert [round(row.ttl_ms / 60_000) for row in recent.rows if row.ttl_ms] == [15]
    assert set(old.keys) == {"ever", "hash"}


def test_a_remaining_time_without_its_beginning_is_refused():
    with pytest.raises(FileError, match=r"line 1: .*--ttls-from"):
        Read("SETEX a 60 1\n")
    read = Read(dumps()["ruby"])

    assert (set(read.keys), ["--ttls-from" in why for why in read.bad.values()]) == ({"ever", "hash"}, [True])


def test_a_dump_that_has_both_times_keeps_the_deadline():
    key = {"type": "string", "value": "1", "ttl": 3600}
    read = Read(json.dumps({"old": key | {"expireat": 1000}, "new": key | {"expireat": time.time() + 60}}))

    assert [(row.key, round(row.ttl_ms / 60_000)) for row in read.rows] == [(b"new", 1)]


def test_keys_that_the_library_leaves_out_are_reported():
    """The snapshot says how many keys a database has."""
    assert ["stream" in why for why in Read(snapshot(keys=5)).bad.values()] == [True]


def test_commands_of_one_key_need_not_be_adjacent():
    """redis-dump-go writes with several workers, and splits large collections."""
    commands = [
        "RPUSH list b a", [b"SET", BINARY, BINARY], "SADD set y x", "ZADD zset 2 a inf c 1.5 b",
        "RPUSH list b", f"PEXPIREAT list {later()}", "XADD stream 1-1 a b", [b"HSET", b"hash", b"a", BINARY],
    ]  # fmt: skip
    read = Read(resp(*commands))

    assert stored(read) == {
        b"list": (b'["b","a","b"]', 1),
        BINARY: (BINARY, None),
        b"set": (b'["x","y"]', None),
        b"zset": (b'[["b",1.5],["a",2.0],["c","inf"]]', None),
    }
    assert [why[:28] for why in read.bad.values()] == [
        "b'stream': a stream is not s",
        "b'hash': the hash has binary",
    ]


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (resp("SET a 1", "SET b 22")[:-3], "line 8: .* cut off"),
        (resp("SET a 1") + b"junk", "cut off or damaged"),
        (resp("SET a 1", "RENAME a b"), "RENAME a b.*redis-cli --rdb"),
        (resp("SET a 1", "HSET a b c"), "not a command"),
        (b'SET a 1\nSET b "{"a": 1}"\n', "line 2: the quotes"),
        (snapshot()[:-20], "cut off"),
        (snapshot() + resp("DEL ever"), "something follows"),
    ],
    ids=range(7),
)
def test_a_dump_that_cannot_be_followed_is_refused(data, why):
    """Before any row, because the rest might change every key."""
    with pytest.raises(FileError, match=why):
        Read(data)


def test_databases_are_not_mixed():
    """The same key means something else in each."""
    data = resp("SELECT 2", "SET a two", "SELECT 3", "SET a three")
    first, chosen = Read(data), Read(data, redis_db=3)

    assert (first.keys, ["--redis-db" in why for why in first.bad.values()]) == ({"a": "two"}, [True])
    assert (chosen.keys, chosen.bad) == ({"a": "three"}, {})


def test_binary_values_in_json_are_exact_or_reported():
    """Ruby writes them as they are, or in base64. Other tools replace them."""
    row = b'{"db":0,"key":"%b","ttl":-1,"type":"string","value":"%b","size":%d}\n'
    values = [
        (b"raw", b"\x80\xff", 2),
        (b"64", rb"gP8=\n", 2),
        (b"text", rb"gP8=\n", 5),
        (b"lost", rb"\ufffd", 1),
    ]
    read = Read(b"".join(row % each for each in values))

    assert [row.value for row in read.rows] == [b"\x80\xff", b"\x80\xff", b"gP8=\n"]
    assert "U+FFFD" in read.bad[4]


def test_an_object_of_keys_on_one_long_line_is_read_in_pieces():
    """It may be longer than a line may be. If it is cut off, that is reported."""
    text = json.dumps(
        {f"key{n}" if n else "key": {"type": "string", "value": "ü" * 1000} for n in range(1500)}
    )
    read, cut = Read(text), Read(text[:100_000])

    assert (len(read.rows), read.bad) == (1500, {})
    assert (len(cut.rows), ["cut off" in why for why in cut.bad.values()]) == (16, [True])


@pytest.mark.parametrize(
    ("text", "value", "ttl_ms"),
    [
        ('{"key": "a", "type": "hash", "value": "1", "ttl": "1h"}', b"1", HOUR_MS),
        ('{"key": "a", "db": 1, "type": "string", "value": "1", "ttl_ms": 500}', b"1", 500),
        ('{"value": {"type": "string", "value": "1"}, "key": "a"}', b'{"type":"string","value":"1"}', None),
        ('{"key": "a", "value": "1", "ttl": -1}', b"1", None),
        ('{"key": "a", "value": "1", "type": null, "db": 1}', b"1", None),
        ("SET a,b c\n", b"b c", None),
        ("key,value,ttl\na,1,-1\n", b"1", None),
    ],
)
def test_other_files_are_not_taken_for_dumps(text, value, ttl_ms):
    """They may use the same words."""
    assert [(row.value, row.ttl_ms) for row in Read(text).rows] == [(value, ttl_ms)]


@pytest.mark.parametrize("kind", ["", '"type": "hash", '])
@pytest.mark.parametrize("ttl", ["NaN", "Infinity", "-Infinity"])
def test_a_ttl_that_is_no_number_is_a_bad_row_and_no_sign_of_a_dump(kind, ttl):
    """Python's json module writes NaN for a gap in a table of pandas."""
    read = Read(f'{{"key": "a", {kind}"value": "1", "ttl": {ttl}}}\n{{"key": "b", "value": "2"}}\n')

    assert (read.keys, list(read.bad)) == ({"b": "2"}, [1])
    assert read.bad[1].startswith("ttl: ")


@pytest.mark.parametrize("head", [b"REDIS0014", b"VALKEY080"])
def test_a_snapshot_that_is_too_new_names_the_running_server(head):
    """That way does not depend on a format."""
    with pytest.raises(FileError, match="holdfast load redis://"):
        Read(head + snapshot()[9:])


@pytest.mark.parametrize(
    ("written", "name"),
    [
        (b"\x01s", b"s"),
        (b"\xc1\x39\x30", b"12345"),
        (b"\xc3\x08\x1e\x01ab\xe0\x12\x01\x00c", b"ab" * 14 + b"ac"),
    ],
)
def test_a_hash_with_fields_that_expire_is_reported(written, name):
    """The library would bring an expired field back. Keys are text, numbers or compressed."""
    fields = struct.pack("<Q", 1000) + b"\x02" + b"\x01\x03otp\x011" + b"\x00\x04user\x03ann"
    plain = b"\x04\x05plain\x01\x01a\x01b"
    read = Read(b"REDIS0012\xfe\x00\x18" + written + fields + plain + b"\xff" + bytes(8))

    assert list(stored(read)) == [b"plain"]
    assert [why.startswith(f"{name!r}: fields of the hash expire") for why in read.bad.values()] == [True]


def test_a_row_that_has_waited_keeps_its_deadline(monkeypatch):
    """A slow cluster does not prolong the life of a key."""
    row = Read(snapshot()).rows[0]
    monkeypatch.setattr("holdfast_cli.files.expiry.now_ms", lambda: row.expires_ms - 500)

    assert ttl_now_ms(row) == 500
