"""Kills and pauses workers, nodes and PostgreSQL under a write-behind job, and checks the table.

judge.py     the observations of one run, and the rules
database.py  PostgreSQL, its faults, and the history that a trigger keeps of the table
callers.py   the clients that write, remove, invalidate, read and wait
run.py       the faults, splits and merges of one seed
"""
