"""Converts between values and table cells, as spreadsheets write them in any locale.

Invariant: an ambiguous cell is refused, and the error says how to resolve the ambiguity.
"""

from __future__ import annotations

import re
from typing import Any, Final

from holdfast._shared.documents import patches
from holdfast._shared.row_errors import RowError
from holdfast.errors import HoldfastError

from holdfast_cli.files.devices.entries import shown
from holdfast_cli.files.rows import BLANKS
from holdfast_cli.files.tables import ROUNDED, TOTAL

_TRUE: Final = (
    "true True TRUE WAHR VRAI VERDADERO VERO WAAR VERDADEIRO SANT SAND SANN TOSI PRAWDA PRAVDA IGAZ ИСТИНА"
)
_FALSE: Final = (
    "false False FALSE FALSCH FAUX FALSO ONWAAR FALSKT FALSK USANN EPÄTOSI FAŁSZ NEPRAVDA HAMIS ЛОЖЬ"
)
WORDS: Final = {"null": None} | dict.fromkeys(_TRUE.split(), True) | dict.fromkeys(_FALSE.split(), False)
_SIGNS: Final = str.maketrans({"\u2212": "-", "\xa0": " ", "\u202f": " ", "\u2009": " ", "\u2019": "'"}) | {
    ord(sign) + 0xFEE0: sign
    for sign in "0123456789.,+-"  # full-width forms
}
_SCIENTIFIC: Final = re.compile(
    r"""-?(
        [0-9]{1,3} \.[0-9]+ [eE] [-+]? 0?[0-9]{1,2}
        | ([1-9]E | [1-9][0-9]{0,2}e) [-+] 0?[0-9]{1,2}
        | [1-9]e[0-9]
    )""",
    re.VERBOSE,
)
"""Ordinary exponents, such as 1.5e3, 4E-01 and 1e6. Others, such as 12E4, may be hexadecimal ids."""
_ROUNDED_FROM: Final = 11  # the exponent from which a spreadsheet drops digits by itself
_NUMBERS: Final = {
    decimal: re.compile(
        rf"[-+]?([0-9]+|[1-9][0-9]{{0,2}}([{group} '][0-9]{{3}})+(?![eE]))"
        rf"([{decimal}][0-9]+)?([eE][-+]?[0-9]+)?"
    )
    for decimal, group in (".,", ",.")
}
_CODE: Final = re.compile(r"\+.*|-?0[0-9].*|[0-9]{1,3}(\.[0-9]{3}){2,}|[0-9]{1,3}( [0-9]{3}){2,}")
"""Matches telephone numbers, serial numbers and addresses, which are read as text."""
_ACCOUNTING: Final = re.compile(r"\((?!0[0-9])[0-9][0-9.,]*\)|(?!0[0-9])[0-9][0-9.,]*-")
"""Matches negative numbers in a spreadsheet's accounting formats, such as (12) and 12-."""
_DIGITS_MAX: Final = 309  # digits in the largest double
_ERROR: Final = re.compile(r"#[¡¿]?[^\W\da-z_]{3,}(/0)?[!?]|#(NV|N/[ABD]|Н/Д|###+)")  # noqa: RUF001 - Russian
"""Matches spreadsheet errors in any language (#VALUE!, #WERT!), and a narrow column's hashes."""
_FORMULA: Final = re.compile(r"=[-+($]*[\w']")


class TextError(RowError):
    """The cell is refused, but would be accepted if its column were marked with `:text`."""


class TextOrNumberError(RowError):
    """The cell is ambiguous until its column is marked with `:text` or `:number`."""


class DecimalSignError(RowError):
    """The cell is ambiguous until the user gives the decimal separator with --decimal."""


def text_of(cell: str) -> str:
    """Returns the text in a cell.

    Raises RowError if the cell holds a spreadsheet error, a rounded number or a formula.
    """
    cell = cell.strip(BLANKS)
    if _ERROR.fullmatch(cell):
        raise RowError(f"{cell} is a spreadsheet error")
    if ROUNDED.match(cell) and int(cell[-2:]) >= _ROUNDED_FROM:
        raise RowError(f"{cell} is a long number that a spreadsheet has rounded", "format the column as text")
    if _FORMULA.match(cell):
        raise RowError(f"{shown(cell)} is a formula", 'save its value, or write text as ="TEXT"')
    if cell.startswith('="') and cell.endswith('"'):
        return cell[2:-1].replace('""', '"')
    return str(_json(cell)) if re.fullmatch(r'"([^"\\]|\\.)*"', cell) else cell


def value_of(cell: str, kind: str, decimal: str, *, has_commas: bool) -> Any:
    """Parses a cell as a JSON value, or else as text. Raises RowError if it is invalid or ambiguous.

    Args:
        cell: The cell, which must be stripped and not empty.
        kind: "text", "number" or "auto", according to the column's name.
        decimal: The decimal separator, if the user has given one.
        has_commas: Whether commas separate the cells, as in locales that use a decimal point.
    """
    if kind == "text":
        return text_of(cell)
    if kind == "auto":
        if cell in WORDS:
            return WORDS[cell]
        if cell.startswith(("{", "[", '"')):
            return _json(cell)
    text, digits = text_of(cell), cell.translate(_SIGNS)
    if _ACCOUNTING.fullmatch(digits):
        raise TextError(
            f"{cell} may be a negative number", "put a minus in front, or end the column's name with :text"
        )
    signs = [sign for sign in decimal or ".," if _NUMBERS[sign].fullmatch(digits)]
    if kind == "auto" and (not signs or _CODE.fullmatch(digits)):
        return text
    if not signs or len(digits) > _DIGITS_MAX:
        raise RowError(f"{shown(cell)} is not a number")
    plain = {_plain(digits, sign) for sign in signs}
    if has_commas and not decimal and "," not in digits:
        plain = {_plain(digits, signs[0])}
    if len(plain) > 1:
        raise DecimalSignError(
            f"the sign in {cell} may separate decimals or thousands",
            "use --decimal point or --decimal comma, or end the column's name with :text",
        )
    return _number(cell, plain.pop(), kind)


def _plain(digits: str, decimal: str) -> str:
    return re.sub(rf"[^-+0-9eE{decimal}]", "", digits).replace(",", ".")


def _number(cell: str, plain: str, kind: str) -> int | float:
    number = int(plain) if plain.lstrip("-+").isdigit() else float(plain)
    if isinstance(number, float) and patches.loses_digits(plain):
        raise TextError(
            f"{cell} would be rounded to {number}", "write that, or end the column's name with :text"
        )
    if kind != "auto" or (_SCIENTIFIC.fullmatch(plain) and number < 10**_ROUNDED_FROM):
        return number
    if plain not in (repr(number), f"{number:.{len(plain.partition('.')[2])}f}".rstrip("0")):
        raise TextOrNumberError(  # perhaps a version or a serial number
            f"{cell} would become {number}", "end the column's name with :text or with :number"
        )
    return number


def _json(cell: str) -> Any:
    text = f'{{"cell":{cell}}}'
    try:
        (value,) = patches.parsed(text, "cell").values()
    except HoldfastError, ValueError:
        raise TextError(
            f"{shown(cell)} is not JSON", "correct it, or end the column's name with :text"
        ) from None
    try:
        patches.check_digits(text, "cell")
    except HoldfastError as error:
        raise RowError(error.message.partition(": ")[2]) from None
    return value


def cell_of(value: Any) -> str:
    """Returns a cell that `value_of` and `text_of` read back as `value`.

    A spreadsheet never mistakes the cell for a formula.
    """
    is_word = type(value) is str and value[:1].isalpha() and value.isprintable() and value not in WORDS
    is_plain = is_word and value == value.strip(BLANKS) and not TOTAL.match(value)
    return value if is_plain else patches.dumps(value)
