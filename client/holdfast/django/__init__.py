"""A cache backend for Django. See docs/guide/django.md."""

from holdfast.django._backend import HoldfastCache
from holdfast.django._errors import CounterUnavailableError

__all__ = ["CounterUnavailableError", "HoldfastCache"]
