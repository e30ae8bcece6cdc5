"""Dumps of Redis: snapshots, commands and JSON. Each reader gives keys, which `keys.py` turns into rows."""
