"""Serves the JSON API and the console's files, over any version of HTTP."""
