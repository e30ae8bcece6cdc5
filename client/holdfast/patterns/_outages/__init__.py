"""Keeps a program running during an outage of its cluster. See docs/design/caching.md."""
