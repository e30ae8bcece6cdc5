"""Checkers of what is built on the keys: caches in front of a database, and device documents."""
