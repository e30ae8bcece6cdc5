"""Who may do what, and the record of what they did. See docs/design/access.md."""
