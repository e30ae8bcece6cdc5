"""Checkers for features built on top of keys, such as caches and device documents."""
