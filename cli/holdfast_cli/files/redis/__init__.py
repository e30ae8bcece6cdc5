"""Redis as a server, snapshot, commands or JSON. Each reader gives keys, which `keys.py` turns into rows."""
