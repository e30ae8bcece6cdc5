"""Runs the calls of a blocking client, on a background event loop or in the caller's thread."""
