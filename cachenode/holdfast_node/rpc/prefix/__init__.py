"""Implements Watch.WatchPrefix.

Each call (watch.py) reads events from a feed (feed.py), which calls can share (feeds.py).
"""
