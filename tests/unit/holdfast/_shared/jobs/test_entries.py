"""holdfast._shared.jobs.entries: the jobs and workers among the stored keys."""

from __future__ import annotations

import msgspec
import pytest
from holdfast import Item
from holdfast._shared.jobs.entries import entries_in, workers_of
from holdfast._shared.jobs.records import Progress, Worker

TTL_MS = 900_000


def key_of(name, silent_ms, uptime_ms):
    worker = Worker(name=name, uptime_ms=uptime_ms, ttl_ms=TTL_MS)
    return Item(f"v1/workers/{name}".encode(), msgspec.json.encode(worker), 1, TTL_MS - silent_ms)


@pytest.mark.parametrize(("uptime_ms", "lost"), [(59_500, [("dead", 60_000)]), (58_500, [])])
def test_a_silent_worker_is_lost_until_another_one_starts(uptime_ms, lost):
    """One that ran beside it does not replace it. That one has stored its uptime a second ago."""
    found = workers_of(
        [key_of("dead", 60_000, 1), key_of("alive", 1000, uptime_ms), Item(b"v1/workers/odd", b"?", 1, 0)]
    )

    assert [worker.name for worker in found.running] == ["alive"]
    assert [(worker.name, silent_ms) for worker, silent_ms in found.lost] == lost


KEYS = {
    b"v1/jobs/shop/a": b'{"namespace": "shop", "name": "a", "kind": "probe", "id": "1", "newer": [7]}',
    b"v1/jobs/shop/a/b": b"{}",
    b"v1/jobs/shop/damaged": b"?",
    b"v1/jobs/shop/\xff": b"{}",
    b"v1/leases/shop/a": b'{"name": "w"}',
    b"v1/state/shop/.rollouts": b"{}",
    b"v1/state/shop/a": b'{"at": 3}',
    b"v1/status/shop/a": b'{"phase": "running","generation":1,"worker":"w","since_ms":1,"updated_ms":2}',
    b"shop/b": b"{}",
}
ITEMS = [Item(key, value, 5, 0) for key, value in KEYS.items()]


def test_each_definition_with_a_valid_path_is_an_entry_with_its_other_keys():
    """A damaged one is listed too, so that an operator can delete it."""
    job, damaged = entries_in(ITEMS)

    assert (job.job.path, job.revision, job.phase, job.holder) == ("shop/a", 5, "running", "w")
    assert (job.state, job.flaw) == (b'{"at": 3}', "")
    assert (damaged.job.path, damaged.phase, bool(damaged.flaw)) == ("shop/damaged", "waiting", True)
    assert workers_of(ITEMS) == ([], [])


def test_a_changed_definition_keeps_the_fields_of_newer_releases():
    """It has the next generation."""
    changed = next(entries_in(ITEMS)).changed(paused=True)

    assert changed == msgspec.json.decode(KEYS[b"v1/jobs/shop/a"]) | {"paused": True, "generation": 2}


def test_a_job_without_a_worker_keeps_only_what_it_has_achieved():
    """What it did last, and how far it was behind, say nothing about the present."""
    entry = next(entries_in(ITEMS))
    last = Progress(doing="connected", done=7, lag_s=0.0, details={"lag_keys": 0})
    entry = entry._replace(status=msgspec.structs.replace(entry.status, progress=last))

    assert entry.progress == last
    assert entry._replace(holder="").progress == Progress(done=7, details={"lag_keys": None})
