"""Access control and the audit log. See docs/internals/access.md."""
