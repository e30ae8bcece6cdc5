"""Records where operations spend their time. See docs/operations/monitoring.md."""
