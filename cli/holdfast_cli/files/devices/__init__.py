"""The files of `holdfast device import` and `export`.

`sources.py` opens files and folders. `formats.py` and `spreadsheets.py` turn their content into entries,
with the help of `times.py`, `headers.py`, `fields.py` and `cells.py`. `staging.py` checks and keeps them all,
and only then `devices/importing.py` writes. `effects.py` compares them with the stored documents.
"""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "headers")
