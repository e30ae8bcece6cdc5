"""Forks that wait for no lock."""

import sys
from types import SimpleNamespace

import pytest
from holdfast._blocking.loop_thread import LoopThread


@pytest.mark.parametrize(
    ("worker", "options", "warns"),
    [(0, {}, True), (0, {"py-call-uwsgi-fork-hooks": True}, False), (1, {}, False)],
)
def test_a_client_in_the_master_of_uwsgi_names_the_missing_option(
    worker, options, warns, monkeypatch, recwarn
):
    """Without it, a worker hangs now and then, before any of our code runs there."""
    uwsgi = SimpleNamespace(opt=options, worker_id=lambda: worker, mule_id=lambda: 0)
    monkeypatch.setitem(sys.modules, "uwsgi", uwsgi)

    LoopThread().stop()

    assert any("--py-call-uwsgi-fork-hooks" in str(each.message) for each in recwarn) == warns
