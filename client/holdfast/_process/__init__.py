"""Adapts a client to its process: event loops, forks and green threads."""
