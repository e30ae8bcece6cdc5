"""The service holdfast.v1.Mirrors. See docs/design/mirror.md."""
