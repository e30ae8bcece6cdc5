"""A blocking client refuses to start where its loop could not wait. tests/integration has gevent itself."""

import _thread
import select

import holdfast
import pytest
from holdfast import ClientUnusableError


def replaced(function, library):
    """Replaces functions as gevent's monkey patching does. gevent itself is not needed."""

    def by_the_library(*args, **kwargs):
        return function(*args, **kwargs)

    by_the_library.__module__ = library
    return by_the_library


def test_no_blocking_client_is_created_under_eventlet(monkeypatch):
    """Its event loop would block the whole process, or be seen by all other greenlets."""
    replacement = replaced(_thread.start_new_thread, "eventlet.green.thread")
    monkeypatch.setattr(_thread, "start_new_thread", replacement)

    with pytest.raises(ClientUnusableError, match="eventlet has replaced Python's threads"):
        holdfast.connect_blocking("127.0.0.1:1")


def test_a_real_thread_needs_the_real_select(monkeypatch):
    """Its event loop waits in a thread of its own."""
    monkeypatch.setattr(select, "select", replaced(select.select, "gevent.select"))

    with pytest.raises(ClientUnusableError, match="has replaced Python's select"):
        holdfast.connect_blocking("127.0.0.1:1")
