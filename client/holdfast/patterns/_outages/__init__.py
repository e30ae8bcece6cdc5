"""Lets a program go on while its cluster does not answer. See docs/design/caching.md."""
