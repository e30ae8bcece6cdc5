"""A cache in front of a database. See docs/design/caching.md."""
