"""The service holdfast.v1.Mirrors. See docs/internals/mirror.md."""
