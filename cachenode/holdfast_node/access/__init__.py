"""Access control and the audit log. See docs/design/access.md."""
