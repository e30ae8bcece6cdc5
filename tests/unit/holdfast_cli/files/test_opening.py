"""holdfast_cli.files.opening and layout: what a file is, decided before anything is written."""

from __future__ import annotations

import gzip
import io
from contextlib import suppress

import pytest
from holdfast._shared.text_files import TextLines
from holdfast_cli.files.errors import FileError
from holdfast_cli.files.opening import FileOptions, open_file
from hypothesis import given
from hypothesis import strategies as st

from tests.unit.holdfast_cli.files.reading import Read

RIGHT = {"lamp/1/mode": "on", "lamp/2/mode": "off"}


@pytest.mark.parametrize(
    "text",
    [
        "key,value\nlamp/1/mode,on\nlamp/2/mode,off\n",
        "lamp/1/mode,on\nlamp/2/mode,off",
        "lamp/1/mode;on\r\nlamp/2/mode;off\r\n",
        "lamp/1/mode\ton\rlamp/2/mode\toff\r",
        "| Value | Key |\n|-------|-----|\n| on  | lamp/1/mode |\n| off | lamp/2/mode |\n",
        '"KEY","TTL (ms)","Value"\n"lamp/1/mode",,"on"\n\n"lamp/2/mode",,"off"\n,,\n',
        "Lamps of the hall,,\n\n# exported today\nkey,value,ttl\nlamp/1/mode,on,\nlamp/2/mode,off,\n",
        "sep=;\nkey;value\nlamp/1/mode;on\nlamp/2/mode;off\n",
        "Name,Type,Value\nlamp/1/mode,String,on\nlamp/2/mode,String,off\n",
        '{"key":"lamp/1/mode","value":"on"}\n{"key":"lamp/2/mode","value":"off"}\n',
        '[{"Key":"lamp/1/mode","Value":"on"},{"Key":"lamp/2/mode","Value":"off"}]',
        '[\n {\n    "key": "lamp/1/mode",\n    "value": "on"\n },\n {"key":"lamp/2/mode","value":"off"}\n]\n',
        '{\n "key": "lamp/1/mode",\n "value": "on"\n}\n{\n "key": "lamp/2/mode",\n "value": "off"\n}\n',
    ],
)
@pytest.mark.parametrize("save", [str.encode, lambda text: gzip.compress(text.encode("utf-16"))])
def test_the_same_rows_are_read_however_they_were_saved(text, save):
    """Separator, header, title, JSON of all shapes; also in UTF-16 with gzip."""
    assert Read(save(text)).keys == RIGHT


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("lamp/1;20,5\nlamp/2;21,0\n", "line 1 can be read with a comma .* or with a semicolon"),
        ("lamp/1\nlamp/2\n", "line 1: 'lamp/1' is neither JSON nor a row"),
        ("Lampe,Zustand\nlamp/1,on\nlamp/2,off\n", "line 1: 'Lampe', 'Zustand' may be column names or a row"),
        ("Lamps of the hall,\nlamp/1,on\n", "line 1: 'Lamps of the hall' looks like a title"),
        ("lamp/1,on\nkey,value\nlamp/2,off\n", "line 2 has the column names, but line 1 above it looks like"),
        ("key,value,tll\nlamp/1,on,5\n", "line 1: tll: unknown column: did you mean ttl"),
        ("key,value,expires_at\nlamp/1,on,2030-01-01\n", "points in time are not supported"),
        ("key,Key,value\nlamp/1,lamp/2,on\n", "key and Key"),
        ("lamp/1,on,hall\nlamp/2,off,attic\n", "'hall', which is not a time to live"),
        ("sku,name,price\napple,Apple,3\npear,Pear,4\n", "line 1: .* 'price' is not a time to live"),
        ("sku,name,price (EUR)\nA1,Apple,3\nA2,Pear,4\n", "line 1: .* may be column names"),
        ("lamp/1,on,5,6\nlamp/2,off,5,6\n", "line 1 has 4 cells, and there are no column names"),
        ("key,value\nlamp/1,on\nlamp/2,K\udcfcche\n", "line 3: 0xFC .* name its code page with --encoding"),
        ('{"lamp/1":"on"}', "neither key nor value: .*to_entries"),
        ('{"key":"lamp/1","value":"on"\n{"key":"lamp/2","value":"on"}', "line 1: not JSON"),
        ('[{"key":"lamp/1","flags":0,"value":"on"}]', "Consul .*value_b64"),
        ('{"kvs":[{"key":"bA==","value":"b24="}],"count":1}', "etcdctl"),
        ("PK\x03\x04", "workbook"),
    ],
)
def test_ambiguous_input_is_refused(text, problem):
    """With the line, the cause and a remedy. Nothing has been written by then."""
    with pytest.raises(FileError, match=problem):
        Read(text.encode("utf-8", "surrogateescape"))


def test_options_resolve_ambiguous_input():
    """Each refusal names an option that resolves it."""
    german = "Lampe;Raum;Wert\nlamp/1;Flur;20,5\n"

    assert Read("lamp/1;20,5\n", separator=";").keys == {"lamp/1": "20,5"}
    assert Read("Lampe,Zustand\nlamp/1,on\n", header=False).keys == {"Lampe": "Zustand", "lamp/1": "on"}
    assert Read(german, columns=("key", "-", "value"), header=True).keys == {"lamp/1": "20,5"}
    assert Read("lamp/1,K\xfcche\n".encode("cp1252"), encoding="cp1252").keys == {"lamp/1": "Küche"}
    assert Read('{"a":1},b\n', form="csv").keys == {'{"a":1}': "b"}


def test_columns_that_are_not_used_are_named():
    """They do not prevent loading."""
    read = Read("key,value,Room\nlamp/1,on,hall\n")

    assert (read.keys, read.remarks) == ({"lamp/1": "on"}, ["the column 'Room' is not used"])


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "lamp/1,{}\nlamp/2,on\n",
        'key,value\nlamp/1,"{}\n"\n',
        '{{"key":"lamp/1","value":"{}"}}\n{{"key":"lamp/2","value":"on"}}\n',
        '[{{"key":"lamp/1","value":"{}"}},\n{{"key":"lamp/2","value":"on"}}]',
        '{{\n"key":"lamp/1",\n"value":"{}"}}',
    ],
)
def test_the_first_row_may_be_longer_than_the_first_block(text):
    """A value has up to 1 MiB."""
    value = "x" * (1 << 20)

    assert Read(text.format(value[1:])).rows[0].value.strip() == value[1:].encode()


@given(st.binary(max_size=80) | st.text(max_size=80).map(str.encode))
def test_any_file_gives_rows_or_a_refusal(data):
    """No other exception."""
    with suppress(FileError):
        Read(data)


@pytest.mark.parametrize(
    "names",
    ["Schlüssel,Wert", "id,value", "deviceId,settingValue", "k,v", "key,vaule", "Column1,Column2",
     "Key (id),Value (text)", "config_key,config_value", "Fleet settings, March 2024"],
)  # fmt: skip
def test_other_column_names_are_not_stored_as_a_row(names):
    """Even if the keys below them are words too."""
    with pytest.raises(FileError, match=r"line 1: .*--no-header"):
        Read(f"{names}\ncolor,red\nsize,big\n")


@pytest.mark.parametrize(
    "text",
    ["key1,value1\nkey2,value2", "name,Ann\ncity,Rome", "api_key,abc\nmode,data", "a,a value\nb,b value",
     "PAR1/rack,1\nPAR2/rack,2", "BZh,1\nBZi,2", "{user:1}:a,1\n{user:1}:b,2",
     "Fleet settings, March 2024\nExported:,today\nkey,value\na,1\nb,2"],
)  # fmt: skip
def test_rows_that_only_resemble_something_else_are_loaded(text):
    """Column names, the signature of a binary format, JSON; or their title resembles a row."""
    assert len(Read(text).rows) == 2


@pytest.mark.parametrize("name", ["TTL (minutes)", "ttl_days", "cacheTtl", "Lifetime", "expire", "max-age"])
def test_a_time_to_live_under_another_name_is_not_left_out(name):
    """The keys would stay forever."""
    with pytest.raises(FileError, match="time to live"):
        Read(f"key,value,{name}\na,1,5\n")
    assert Read(f"key,value,ttl,{name}\na,1,5,5\n").rows[0].ttl_ms == 5000
    assert Read("key,value,throttle\na,1,5\n").keys == {"a": "1"}


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("'key','value'\n'a','1'\n", "single quotes"),
        ("('a', '1')\n('b', '2')\n", "single quotes"),
        ('{ key: "a", value: 1 }\n', "not JSON"),
        ('[["a","1"],["b","2"]]', "not an object"),
    ],
)
def test_what_programs_print_is_not_cut_at_its_commas(text, problem):
    """Quotes and brackets would become part of the keys."""
    with pytest.raises(FileError, match=problem):
        Read(text)


@pytest.mark.parametrize("encoding", ["utf-16", "base64"])
def test_an_encoding_that_cannot_read_the_file_is_refused(encoding):
    """One that needs a byte-order mark, or is not for text."""
    with pytest.raises(FileError, match=f"(?i){encoding}"):
        Read("a,1\n", encoding=encoding)


def test_the_first_block_is_small_with_the_line_ends_of_a_macintosh():
    """It is split once for each separator, and held in memory."""
    assert len(TextLines(io.BytesIO(b"a,1\r" * 100_000)).first_block(0)) <= 1 << 14


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize("start", ["[", "[ "])
def test_the_first_block_may_end_inside_a_character(encoding, start):
    """As in an array that is one long line."""
    file = io.BytesIO((start + "😀" * 50_000).encode(encoding))

    (line,) = TextLines(file, characters_max=1000).first_block(0)

    assert set(line.removeprefix(start)) == {"😀"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize("start", ["[", '{"header":{},"kvs":['])
def test_json_in_one_line_is_recognised_by_its_start(start, encoding):
    """The copies of a first block of 8 MiB would take more memory than the whole load."""
    file = io.BytesIO((start + '{"key":"YQ==","value":"YQ=="},' * 50_000).encode(encoding))

    open_file(file, FileOptions(), lambda *_: None)

    assert file.tell() <= 64 << 10
