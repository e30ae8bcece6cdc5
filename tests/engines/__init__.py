"""Runs the files of deploy/ under their real engines: docs/internals/testing.md."""
