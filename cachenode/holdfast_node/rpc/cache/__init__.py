"""The service holdfast.v1.Cache."""
