"""Encodes and decodes the cache's log entries, client operations and snapshots."""
