"""Runs the files of deploy/ under their real engines: docs/testing.md#run-deploy-under-its-engines."""
