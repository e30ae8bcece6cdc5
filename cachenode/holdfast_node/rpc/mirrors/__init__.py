"""The service Mirrors."""
