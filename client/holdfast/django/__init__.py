"""A cache backend for Django. See docs/guide/django.md.

CACHES = {"default": {"BACKEND": "holdfast.django.HoldfastCache", "LOCATION": "10.0.0.1:7400"}}
"""

from holdfast.django._backend import HoldfastCache

__all__ = ["HoldfastCache"]
