"""holdfast_cli.files.tables: every row of a table is loaded or reported by its line."""

from __future__ import annotations

import pytest
from holdfast_cli.files.rows import Row

from tests.unit.holdfast_cli.files.reading import Read


def test_cells_keep_what_quotes_enclose():
    """Separators, doubled quotes and line breaks. The next row has the right line number."""
    read = Read('key,value\nnote/1,"Dear John, \r\n""yes""\n"\nnote/2,\n')

    assert read.rows == [Row(2, b"note/1", b'Dear John, \r\n"yes"\n', None), Row(5, b"note/2", b"", None)]


@pytest.mark.parametrize(
    ("text", "bad", "good"),
    [
        ('lamp/1,"on\nlamp/2,on\nlamp/3,on\nlamp/4,5"\nlamp/5,on\n', {1, 4}, {2, 3, 5}),
        ('lamp/1,"on\nlamp/2,on\nlamp/3,on\n', {1}, {2, 3}),
        ('lamp/1,"on\nlamp/2,"on"\nlamp/3,on\n', {1}, {2, 3}),
        ('one,"on\ntwo,on\nthree,on"\nfour,on\n', {1, 3}, {2, 4}),
        ('lamp/1,on\nlamp/2,"on" x\nlamp/3,on\n', {2}, {1, 3}),
    ],
)
def test_a_forgotten_quote_swallows_no_rows(text, bad, good):
    """The line where it opens is reported; the rows that it would swallow are loaded."""
    read = Read("key,value\n" + text)

    assert (set(read.bad), {row.line for row in read.rows}) == ({n + 1 for n in bad}, {n + 1 for n in good})


def test_blanks_around_keys_are_removed_and_around_values_kept():
    """Both are reported. No-break spaces and characters without width count as blanks."""
    read = Read("key,value\n\xa0lamp/1 ,on\nlamp/2\u200b, on\n")

    assert read.keys == {"lamp/1": "on", "lamp/2": " on"}
    assert [text.split(": ")[1] for text in read.remarks] == [
        "blanks around the key were removed",
        "blanks around the key were removed",
        "blanks are kept",
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("row", "problem"),
    [
        ("lamp/2", "no value"),
        (",on", "the key is empty"),
        ("lamp/2,on,,5", "4 cells"),
        ("lamp/2,on,0", "write never or leave"),
        ("lamp/2,on,soon", "'soon' is not a duration"),
        ("lamp/2,base64:AP8=,", "value_b64"),
        ("x" * 1025 + ",on,", "1..1024 bytes"),
        ("lamp/2,K\udcfcche", "0xFC"),
    ],
)
def test_a_bad_row_is_reported_and_the_others_are_loaded(row, problem):
    """By its line and cause, although it comes after the first block."""
    above = "key,value,ttl\n" + "lamp/1,on,1h\n" * 6000
    read = Read(f"{above}{row}\nlamp/3,on\n".encode("utf-8", "surrogateescape"))

    assert (len(read.rows), list(read.bad)) == (6001, [6002])
    assert problem in read.bad[6002]


def test_what_scan_prints_as_text_is_read_back():
    """base64:... are bytes there. A quote at the start could mean two things."""
    read = Read('base64:/w==\tbase64:AP8=\nlamp/1\t{"on": "a, b"}\nlamp/2\t"on"\n')

    assert read.rows == [Row(1, b"\xff", b"\x00\xff", None), Row(2, b"lamp/1", b'{"on": "a, b"}', None)]
    assert "scan -o json" in read.bad[3]


def test_rows_that_only_look_filled_are_skipped():
    """Editors leave blanks, and exports of a fixed width fill keys with NULs."""
    read = Read("key,value\na,1\n   \n , \nb\0\0,2\n")

    assert (read.keys, read.bad) == ({"a": "1", "b": "2"}, {})


@pytest.mark.parametrize(
    ("text", "good"),
    [
        ('key,value\na,"on\nb,5"\nz,1\n', {"z"}),
        ('key,value\n"a,on\nb",5\nz,1\n', {"z"}),
        ('value,key\n"on,a\n5",b\n1,z\n', {"z"}),
        ('key,value\na,"on\nb,2\n\nc,5"\n', {"b"}),
        ('key,value,ttl\n/a/1,"on\n/a/2,2,1h\n/a/3,5"\n', {"/a/2"}),
        ('key,value\nroom one,"on\nroom two,2\nroom three,5"\n', {"room two"}),
    ],
)
def test_a_forgotten_quote_is_found_whatever_the_keys_look_like(text, good):
    """Also if the very next line closes it, and in any column."""
    read = Read(text)

    assert set(read.keys) == good
    assert "a quote opens here" in read.bad[2]


@pytest.mark.parametrize("value", ["Dear Ann,\nWell, no.\nBye", "Main St 1\nAustin, TX", "[\n 1,\n 2]"])
def test_text_of_several_lines_is_one_value(value):
    """In prose, a space follows the comma."""
    assert Read(f'key,value\nnote,"{value}"\n').keys == {"note": value}


@pytest.mark.parametrize("second", ["key,value\nb,2", "\ufeffValue,Key\n2,b", "key,ttl,value\nb,1h,2"])
def test_joined_files_are_each_read_by_their_own_header(second):
    """As in `cat *.csv | holdfast load -`."""
    read = Read(f"key,value\nvalue,1\n{second}\n")

    assert (read.keys, read.bad) == ({"value": "1", "b": "2"}, {})
    assert "column names again" in read.remarks[0]


def test_comments_and_rules_are_not_stored():
    """Although they contain the separator."""
    read = Read("|key|value|\n|---|---|\n|#1|on|\n|# old|off|\n")

    assert (read.keys, list(read.bad)) == ({"#1": "on"}, [4])


@pytest.mark.parametrize("row", ["3.52099E+14;on", "a;3,52099E+14", 'a;="007"', "a;\\N"])
def test_cells_mangled_by_an_export_cause_a_warning(row):
    """A rounded serial number, a formula, a database's NULL. They may also be meant, so they are stored."""
    read = Read(f"key;value\n{row}\n")

    assert (len(read.rows), len(read.remarks)) == (1, 1)
