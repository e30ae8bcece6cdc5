"""Detects the format of a file of keys, as people save or export it, and reads its rows.

`opening.py` decides the format from the first block, before anything is written. `tables.py` and
`json_rows.py` read the rows, `columns.py` and `rows.py` turn them into keys, values and times to live.
`redis/` reads the dumps of Redis.
"""

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "device_lists")
