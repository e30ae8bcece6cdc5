"""The service holdfast.v1.Backup. See docs/design/backup.md."""
