"""Removes secrets from text. It recognises them by pattern, because people type them in the wrong places.

Redaction happens where text leaves a process: in errors, logs, the audit log, and the command line's standard
error and history. Code that builds a message therefore need not think about secrets. Keys and values on
standard output are data and are left unchanged.

Some of the text is untrusted, so every repetition that can fail is bounded, which keeps matching linear.
"""

from __future__ import annotations

import re
from typing import Final

HIDDEN: Final = "***"

_NAME: Final = (
    r"(?:pass(?:word|wd|phrase)|secret|token|signature|credentials?"
    r"|(?:secret|access|account|api|private)[_-]?key)"
)
_VALUE: Final = r"""(?:"[^"\n]{1,4096}"|'[^'\n]{1,4096}'|(?!\*\*\*)[^\s&'"]+)"""
_PORT: Final = r"(?:\d{1,5}|PORT)(?![^\s/,;:'\"`).?])"
_HOLDFAST_FORM: Final = r"(?i)(holdfast_[0-9a-f]{16}_)[0-9a-f]{8,}"  # an API token; its id is no secret
# The first group of each pattern is kept and the rest is hidden. A message may contain a truncated secret.
_PATTERNS: Final = (
    r"(-----BEGIN[ A-Z']{0,20} '?PRIVATE[ ']{1,3}KEY-----)(?s:.+?)(?=-----END|\Z)",
    _HOLDFAST_FORM,
    r"(?i)([0-9a-f]{16}_|holdfast_)[0-9a-f]{48,}",
    r"(AGE-SECRET-KEY-)\w+",
    r"()\beyJ[\w-]{8,512}\.[\w.-]{16,}",  # a JSON Web Token
    r"(?i)(\bBearer |\bauthorization\W{1,4}Basic )(?!auth)[\w.~+/=-]{12,}",
    # The password of a URL, which may contain anything if it was not escaped.
    rf"(:/{{1,2}}[^\s/:\[]{{0,128}}:)(?:(?! |{_PORT})[^\n'\"]{{1,128}}(?=@[\w.-]+[:/]))?\S{{0,512}}(?=@)",
    rf"(://(?!arn:)[^\s/:\[]{{0,128}}:)(?!{_PORT}|\*\*\*@)[^\s'\"]{{6,}}",
    r"(\w:)(?!/)[^\s:]{1,128}(?=@[\w.-]{1,253}:\d|@tcp\()",  # the same without a scheme
    rf"(?i)((?:{_NAME}|\bpwd|[?&]sig|[?&]key)(?: ?= ?|[\"']: ?)){_VALUE}",
    rf"(--(?:[a-z]{{1,20}}-){{0,3}}{_NAME} (?!-)){_VALUE}",
)
# A fast prefilter, because a node creates thousands of errors and most contain no secret. Every match
# contains one of these strings once lowercased. Each starts with a fixed character, which lets `re` skip
# ahead.
_PREFILTER: Final = re.compile(r"""=|@|:/|--|":|':|_[0-9a-f]{8}|-key-|eyj|bearer|basic""")
# These match random-looking words, such as a cloud key, a line of a private key or half of an API token.
_RANDOM_CHARS: Final = 40
_RANDOM: Final = re.compile(r"(?<![A-Za-z0-9+/])(?<!base64:)(?<!sha256:)[A-Za-z0-9+/]{40,}={0,2}")
_HALF_A_TOKEN: Final = re.compile(r"\b[0-9a-f]{48}\b")


def redact(text: str, *, guess: bool = True) -> str:
    """Returns the text with each secret replaced by `***`.

    With `guess`, long random-looking words are hidden too. Turn it off where such a word is more likely to be
    a key or a name.
    """
    for form in _PATTERNS if _PREFILTER.search(text.lower()) else ():  # compiled at their first use
        text = re.sub(form, rf"\1{HIDDEN}", text)
    if guess and max(map(len, text.split()), default=0) >= _RANDOM_CHARS:
        text = _HALF_A_TOKEN.sub(HIDDEN, _RANDOM.sub(_unless_a_path, text))
    return text


def has_secret(text: str) -> bool:
    """Returns whether the text certainly contains a secret, and so must not be stored or sent as a name."""
    return redact(text, guess=False) != text


def has_token(text: str) -> bool:
    """Returns whether the text contains an API token.

    Unlike `has_secret`, it never matches a label or a key prefix.
    """
    return re.search(_HOLDFAST_FORM, text) is not None


def _unless_a_path(matched: re.Match[str]) -> str:
    """Returns `***` if the matched word looks random, and the word itself otherwise.

    Only the end is examined, because a secret that was mistaken for a file name is preceded by a directory.
    """
    end = matched[0][-_RANDOM_CHARS:]
    upper, lower = sum(map(str.isupper, end)), sum(map(str.islower, end))
    is_random = min(upper, lower) >= _RANDOM_CHARS // 6 and upper + lower + end.count("/") < _RANDOM_CHARS
    return HIDDEN if is_random else matched[0]
