"""holdfast._shared.text_files: text as people save it, and a refusal that names line, bytes and cause."""

from __future__ import annotations

import codecs
import gzip
import io
import os
import subprocess
import sys

import pytest
from holdfast._shared.text_files import TextFileError, TextLines, read_text, undecoded

TEXT = "name,place\nzoë,Łódź\n"


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.encode("utf-8-sig"),
        TEXT.encode("utf-16"),
        codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
        TEXT.encode("utf-32"),
        codecs.BOM_UTF32_BE + TEXT.encode("utf-32-be"),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r").encode("utf-8-sig"),
        gzip.compress(TEXT.encode("utf-16")),
        gzip.compress(TEXT[:5].encode()) + gzip.compress(TEXT[5:].encode()),
    ],
)
def test_the_same_text_is_read_however_it_was_saved(data):
    """Byte-order marks, UTF-16, line ends and gzip, which may have several members."""
    assert read_text(io.BytesIO(data)) == TEXT


def test_the_empty_file_is_empty_text(tmp_path):
    """A path is accepted as well as an open file."""
    (tmp_path / "empty").write_bytes(b"")

    assert read_text(tmp_path / "empty") == ""


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        ("a\nb\nK\xfcche".encode("cp1252"), r"line 3: 0xFC after 'K' is not UTF-8 \('ü' in Windows-1252\)"),
        (TEXT.encode("utf-16-le"), "line 1: .*UTF-16 without a byte-order mark"),
        ("ключ,ряд\n".encode("utf-16-be"), "line 1: .*UTF-16 without a byte-order mark"),
        (TEXT.encode("utf-16")[:-1], "line 2: the UTF-16 text is damaged"),
        (codecs.BOM_UTF16_LE + b"a\0\x00\xd8\n\0", "line 1: there is half a surrogate pair"),
        (gzip.compress(TEXT.encode())[:-12], "line 2: the gzip data end too early"),
        (gzip.compress(TEXT.encode())[:-8] + b"12345678", "gzip data are damaged"),
        (gzip.compress(gzip.compress(b"a")), "compressed twice"),
        (b"PK\x03\x04....", r"workbook \(.xlsx"),
        (b"x" * 1025, "longer than"),
        (b"x\n" * 1000, "larger than"),
    ],
)
def test_what_is_not_text_is_refused_with_its_cause(data, problem):
    """The line is named where there is one."""
    with pytest.raises(TextFileError, match=problem):
        read_text(io.BytesIO(data), bytes_max=1024)


def test_a_line_that_is_not_text_does_not_hide_the_others():
    """`undecoded` describes it, with the encoding that was asked for."""
    lines = TextLines(io.BytesIO(b"a\n\x81\nb"), encoding="cp1252")

    assert [undecoded(line, lines.encoding) for line in lines] == [None, "0x81 is not cp1252", None]
    assert (lines.line, lines.bytes_read) == (3, 5)


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
def test_a_line_is_there_as_soon_as_a_pipe_has_it(pack):
    """The writer sends the second line only after the first was read."""
    reader, writer = os.pipe()
    with os.fdopen(reader, "rb") as pipe, os.fdopen(writer, "wb", buffering=0) as end:
        lines = TextLines(pipe)
        end.write(pack(b"a,1\n"))
        assert next(lines) == "a,1\n"
        end.write(pack(b"b,2\n"))
        assert next(lines) == "b,2\n"


@pytest.mark.slow
def test_a_gzip_bomb_is_refused_early():
    """Endless repetition, even as legal lines, is not unpacked to its end."""
    bomb = gzip.compress(b"%999d\n" % 0 * 20_000)

    with pytest.raises(TextFileError, match="unpacks to more than"):
        assert len(list(TextLines(io.BytesIO(bomb)))) < 10_000


def test_the_module_is_light():
    """The node imports it at start: it loads neither the SDK nor gRPC."""
    code = (
        "import sys, holdfast._shared.text_files;"
        " print([m for m in sys.modules if m.startswith(('holdfast.', 'grpc'))])"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)

    assert done.stdout.strip() == "['holdfast._shared', 'holdfast._shared.text_files']"
