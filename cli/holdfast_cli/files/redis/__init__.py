"""Reads Redis keys from a server, a snapshot, commands or JSON. `keys.py` turns the keys into rows."""
