"""Reads the examples of the manual."""

from __future__ import annotations

import re

COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ |```).*\n)*)", re.MULTILINE)
