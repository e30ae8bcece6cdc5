"""Keeps a program running during an outage of its cluster. See docs/internals/caching.md."""
