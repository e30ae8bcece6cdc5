"""Watch.WatchPrefix: calls (watch.py) read feeds (feed.py), which they share (feeds.py)."""
