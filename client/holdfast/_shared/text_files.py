"""Reads text files in the encodings that people save them in.

It accepts UTF-8 with or without a byte-order mark, UTF-16 and UTF-32 with one, and gzip of any of these.
Everything else is refused with a TextFileError that names the line, the bytes and the likely cause.

`read_text` reads a small file as a whole. `TextLines` yields the lines of a large file or of a pipe as they
arrive.

This module imports nothing from Holdfast, because both the command line and the node use it.
"""

from __future__ import annotations

import codecs
import gzip
import io
import json
import re
import select
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, Final

TEXT_BYTES_MAX: Final = 16 << 20
"""The greatest size of a file that `read_text` reads."""

# A legal row of `holdfast load` is shorter, even if each byte of its value is an escape such as \u0000.
LINE_CHARACTERS_MAX: Final = 8 << 20

# Deflate reaches 200:1 to 1000:1 on endless repetition and about 20:1 on real tables. Small files are exempt.
_UNPACKED_PER_PACKED_MAX = 100
_UNPACKED_BYTES_EXEMPT = 4 << 20

_GZIP = b"\x1f\x8b"
_MARKED = ("utf-8-sig", "utf-16", "utf-32")  # the codecs that read a byte-order mark
# These only explain a refusal. Libraries that know file types take the CSV `BMW,1` for a picture.
_NO_TEXT = (
    (b"PK\x03\x04", "a zip archive or a workbook (.xlsx, .ods): save the sheet as CSV UTF-8, or unpack it"),
    (b"\xd0\xcf\x11\xe0", "an old Excel workbook (.xls): save the sheet as CSV UTF-8"),
    (b"%PDF", "a PDF document"),
    (b"SQLite format 3\0", "an SQLite database: export the table as CSV"),
    (b"PAR1\x15", "a Parquet file: convert it to CSV or JSON Lines"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd: unpack it first, or use gzip"),
    (b"\xfd7zXZ\0", "compressed with xz: unpack it first, or use gzip"),
    *((b"BZh%d1AY" % level, "compressed with bzip2: unpack it first, or use gzip") for level in range(1, 10)),
)
_MAGIC_BYTES_MIN = 4  # fits the UTF-32 byte-order mark, and arrives at once even from a slow pipe
_HEAD_BYTES = 64
_TAR_MARK_AT = 257
_BLOCK_BYTES = 64 << 10
# Text has hardly any of these. UTF-16 without a mark has one in each letter.
_CONTROLS = bytes(range(9)) + bytes(range(14, 27))

# The error handler `surrogateescape` turns each undecodable byte into one of these.
_ESCAPED_BYTES = re.compile("[\udc80-\udcff]+")
_SURROGATES = re.compile("[\ud800-\udfff]+")


class TextFileError(ValueError):
    """A file that is not readable text. The message names the line, the bytes and the likely cause."""


def read_text(file: Path | BinaryIO, *, bytes_max: int = TEXT_BYTES_MAX) -> str:
    r"""Reads a small text file, dropping its byte-order mark and normalizing line ends to \n.

    Raises TextFileError if it is not text or has more than `bytes_max` bytes, and OSError if it cannot be
    read.
    """
    if isinstance(file, Path):
        with file.open("rb") as opened:
            return read_text(opened, bytes_max=bytes_max)
    parts: list[str] = []
    left = bytes_max
    lines = TextLines(file, characters_max=bytes_max)
    for line in lines:
        error = undecoded(line)
        if error is not None:
            raise TextFileError(f"line {lines.line}: {error}")
        left -= len(line)
        if left < 0:
            raise TextFileError(f"the file is larger than {bytes_max >> 20} MiB")
        parts.append(line)
    return re.sub("\r\n?", "\n", "".join(parts))


def undecoded(line: str, encoding: str = "utf-8") -> str | None:
    """Describes the undecodable bytes in a line from `TextLines`, or returns None if there are none."""
    if line.isascii():
        return None
    match = _ESCAPED_BYTES.search(line)
    if match is None:
        return "there is half a surrogate pair: the text is damaged" if _SURROGATES.search(line) else None
    data = match[0].encode("utf-8", "surrogateescape")[:8]
    shown = " ".join(f"0x{byte:02X}" for byte in data)
    before = line[max(0, match.start() - 20) : match.start()].lstrip("\ufeff")
    where = f" after {before!r}" if before.isprintable() and before else ""
    if not encoding.startswith("utf-8"):
        return f"{shown}{where} is not {encoding}"
    likely = f" ({data.decode('latin-1')!r} in Windows-1252)" if min(data) >= 0xC0 else ""
    return (
        f"{shown}{where} is not UTF-8{likely}. The file was probably saved in a Windows code page:"
        " save it as UTF-8 (in a spreadsheet: CSV UTF-8)"
    )


class TextLines:
    r"""The lines of a text file, with their line ends (\n, \r\n or \r), as soon as they arrive.

    A line with bytes that are not text is yielded too: `undecoded` describes it. So one bad line in a large
    file does not hide the others. Memory is bounded by the longest line.

    Attributes:
        line: the number of the latest line, from 1.
        encoding: how the bytes are decoded; set by the first line.
    """

    def __init__(
        self,
        file: BinaryIO,
        *,
        encoding: str | None = None,
        characters_max: int = LINE_CHARACTERS_MAX,
        packing_max: int = _UNPACKED_PER_PACKED_MAX,
    ) -> None:
        """Wraps a file without reading from it yet.

        Args:
            file: A file opened in binary mode.
            encoding: The encoding to assume if there is no byte-order mark. Defaults to UTF-8.
            characters_max: The maximum length of a line.
            packing_max: The maximum compression ratio of a gzip file.
        """
        self._file = self._content = _PeekableReader(file)
        self._characters_max, self._packing_max = characters_max, packing_max
        self._in_chunks = False
        self._lines = self._read()
        self._opened = False
        self.line = 0
        self.encoding = encoding or ""

    def __repr__(self) -> str:
        return f"<TextLines at line {self.line}, {self.encoding or 'not read yet'}>"

    @property
    def bytes_read(self) -> int:
        """The number of bytes read from the file, before any decompression."""
        return self._file.bytes_read

    def __iter__(self) -> Iterator[str]:
        return self._lines

    def __next__(self) -> str:
        return next(self._lines)

    def first_block(self, pause_s: float, enough: re.Pattern[str] | None = None) -> list[str]:
        """Returns the first lines, up to 64 KiB but at least one, without consuming them.

        Args:
            pause_s: If a pipe has sent a line and then nothing for this long, the block ends there.
            enough: If a long first line begins with this pattern, it is cut off rather than read to its end.
        """
        with self._explaining():
            self._open()
            block = self._content.head(_BLOCK_BYTES, pause_s)
            while not _has_line(block) and len(block) < self._characters_max and not self._content.has_ended:
                if enough and enough.match(block[:_HEAD_BYTES].decode(self.encoding, "ignore")):
                    break
                block = self._content.head(2 * len(block), pause_s)
            is_all = self._content.has_ended
            # The block may end inside a character.
            text = codecs.getincrementaldecoder(self.encoding)(self._errors).decode(block, final=is_all)
        lines = re.findall(r"[^\r\n]+(?:\r\n?|\n)?|\r\n?|\n", text)
        if not is_all and len(lines) > 1 and not lines[-1].endswith(("\n", "\r")):
            lines.pop()
        return lines

    def first_bytes(self, pause_s: float) -> bytes:
        """Returns the first decompressed bytes, which need not be text, without consuming them."""
        with self._explaining():
            self._unpack()
            return self._content.head(_HEAD_BYTES, pause_s)

    @contextmanager
    def as_bytes(self) -> Iterator[BinaryIO]:
        """Provides the decompressed content as a binary stream instead of as lines."""
        with self._explaining():
            self._unpack()
            yield io.BufferedReader(self._content, _BLOCK_BYTES)

    def call_before_read(self, callback: Callable[[], None]) -> None:
        """Registers a callback to run before each read of the file, which may block until more arrives."""
        self._file.before_read = callback

    def has_more(self, within_s: float) -> bool:
        """Returns whether an unbuffered file becomes readable in this time, or True if unknown."""
        return self._file.has_more(within_s)

    def read_in_chunks(self) -> None:
        """Makes lines over 64 Ki characters arrive in chunks instead of being refused.

        Call this before reading.
        """
        self._in_chunks = True

    def _unpack(self) -> None:
        if self._content is self._file and self._file.head(_MAGIC_BYTES_MIN).startswith(_GZIP):
            self._content = _PeekableReader(_Unpacked(self._file, self._packing_max))

    def _open(self) -> None:
        if self._opened:
            return
        self._opened = True
        self._unpack()
        self.encoding = _encoding_of(self._content.head(_MAGIC_BYTES_MIN), self.encoding)

    @property
    def _errors(self) -> str:
        return "surrogatepass" if self.encoding.startswith(("utf-16", "utf-32")) else "surrogateescape"

    def _read(self) -> Iterator[str]:
        with self._explaining():
            self._open()
            source = io.BufferedReader(self._content, _BLOCK_BYTES)
            text = io.TextIOWrapper(source, self.encoding, self._errors, newline="")
            size = _BLOCK_BYTES if self._in_chunks else self._characters_max
            while line := text.readline(size):
                self.line += 1
                if len(line) == size and not line.endswith(("\n", "\r")):
                    if not self._in_chunks:
                        raise TextFileError(f"line {self.line} is longer than {size >> 20} Mi characters")
                    self.line -= 1
                yield line

    @contextmanager
    def _explaining(self) -> Iterator[None]:
        try:
            yield
        except EOFError:
            raise TextFileError(
                f"{self._next_line()}: the gzip data end too early: the file is cut off"
            ) from None
        except (gzip.BadGzipFile, zlib.error) as error:
            raise TextFileError(f"{self._next_line()}: the gzip data are damaged: {error}") from None
        except UnicodeDecodeError as error:
            raise TextFileError(
                f"{self._next_line()}: the {self.encoding.upper()} text is damaged: {error.reason}"
            ) from None

    def _next_line(self) -> str:
        return f"line {self.line + 1}"


def _has_line(data: bytes) -> bool:
    return b"\n" in data or b"\r" in data


def _encoding_of(head: bytes, chosen: str) -> str:
    """Detects a file's encoding from its first bytes. Raises TextFileError if the file is not text."""
    if head.startswith((b"ustar\0", b"ustar  \0"), _TAR_MARK_AT):
        raise TextFileError("the file is a tar archive: unpack it first")
    head = head[:_HEAD_BYTES]
    for magic, description in _NO_TEXT:
        if head.startswith(magic):
            raise TextFileError(f"the file is {description}")
    if head.startswith(_GZIP):
        raise TextFileError("the file is compressed twice: unpack it once with gunzip")
    detected = json.detect_encoding(head)
    if detected in _MARKED:
        return detected
    if chosen in ("utf-16", "utf-32"):
        raise TextFileError(f"the file has no byte-order mark: give {chosen}-le or {chosen}-be")
    try:
        "a".encode(chosen or "utf-8")
    except LookupError:
        raise TextFileError(f"{chosen} is not an encoding of text, such as cp1252") from None
    if not chosen and 4 * sum(byte in _CONTROLS for byte in head) >= max(len(head), 1):
        raise TextFileError(
            f"line 1: the bytes {head[:8].hex(' ')} are not text: the file is binary, or UTF-16 without a"
            " byte-order mark. Save it as UTF-8"
        )
    return chosen or "utf-8"


class _PeekableReader(io.RawIOBase):
    """A reader that passes on a file's bytes as they arrive, and allows peeking at the first ones."""

    def __init__(self, file: BinaryIO | io.RawIOBase) -> None:
        self._file = file
        # read1 returns what is there, where read would wait until a pipe has filled its buffer.
        self._read_now = getattr(file, "read1", file.read)
        self.before_read: Callable[[], None] = lambda: None
        self._head = b""
        self.bytes_read = 0
        self.has_ended = False

    def head(self, size: int, pause_s: float | None = None) -> bytes:
        """Peeks at the first bytes: at least `size`, or the whole file if it is shorter.

        Call this before reading. With `pause_s`, it also returns once the first line is complete and nothing
        more arrives in that time.
        """
        while len(self._head) < size and not self.has_ended:
            if pause_s is not None and _has_line(self._head) and not self.has_more(pause_s):
                break
            self._head += self._next(_BLOCK_BYTES)
        return self._head

    def has_more(self, within_s: float) -> bool:
        """Returns whether data or the end of the file arrives in this time, or True if unknown."""
        if isinstance(self._file, _Unpacked):
            return self._file.has_more(within_s)
        try:
            return bool(select.select([self._file.fileno()], [], [], within_s)[0])
        except OSError, ValueError:  # not a file of the system, or Windows
            return True

    def _next(self, size: int) -> bytes:
        if self.has_ended:
            return b""
        self.before_read()
        data: bytes = self._read_now(size) or b""
        self.bytes_read += len(data)
        self.has_ended = not data
        return data

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: bytearray | memoryview) -> int:  # type: ignore[override]
        data = self._head[: len(buffer)] or self._next(len(buffer))
        self._head = self._head[len(data) :]
        buffer[: len(data)] = data
        return len(data)


class _Unpacked(io.RawIOBase):
    """A reader that decompresses a gzip file, and refuses a decompression bomb."""

    def __init__(self, packed: _PeekableReader, packing_max: int) -> None:
        self._packed, self._packing_max = packed, packing_max
        self._gzip = gzip.GzipFile(fileobj=packed)
        self._size = 0

    def has_more(self, within_s: float) -> bool:
        return self._packed.has_more(within_s)

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1) -> bytes:
        data = self._gzip.read1(size)
        self._size += len(data)
        if self._size > max(_UNPACKED_BYTES_EXEMPT, self._packing_max * self._packed.bytes_read):
            raise TextFileError(
                f"the gzip file unpacks to more than {self._packing_max} times its size."
                " If that is right, unpack it with gunzip first"
            )
        return data
