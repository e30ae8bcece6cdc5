"""The service holdfast.v1.Backup. See docs/internals/recovery.md."""
