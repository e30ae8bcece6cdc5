"""How a missing value is loaded once and stored, and the form of its entry. See docs/design/caching.md."""
