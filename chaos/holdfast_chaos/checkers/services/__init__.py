"""Checkers of the features above the keys: caches in front of a database, and device documents."""
