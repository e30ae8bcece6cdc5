"""A cache backend for Django. See docs/guide/django.md."""

from holdfast.django._backend import HoldfastCache

__all__ = ["HoldfastCache"]
