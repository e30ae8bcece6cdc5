"""Locks, semaphores and rate limits. See docs/guide/locks.md."""
