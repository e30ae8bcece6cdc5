"""Rate limits on the fake."""

from __future__ import annotations

import asyncio
from unittest import mock

import pytest
from holdfast import HoldfastError, InvalidError, NoQuorumError, Outcome, Reason
from holdfast.errors import error
from holdfast.patterns import BlockingRateLimit, NamespaceEvictsError, RateLimit
from holdfast.testing import FakeBlockingClient, FakeClient


def limit_of(client, **options):
    return BlockingRateLimit(
        client, **{"prefix": "a/", "limit": 1, "per": 60, "cache_timeout": 30, **options}
    )


@pytest.mark.parametrize(("other", "key"), [({"limit": 2}, "b1"), ({"per": 1}, "b1"), ({"prefix": "a/b"}, 1)])
def test_only_equal_limits_share_a_counter(other, key):
    """A reset ends the window of one limit."""
    with FakeBlockingClient() as client:
        assert limit_of(client, **other).take(key)
        assert limit_of(client).take("b1") == (True, 0, 0)
        limit_of(client, **other).reset(key)
        assert limit_of(client, fail_open=True).take("b1") == (False, 0, 60)
        limit_of(client).reset("b1")
        assert limit_of(client).take("b1")


def test_fail_open_allows_only_what_the_cluster_cannot_decide(caplog):
    """The decision and the log say so. Mistakes raise, and a refusal stands without its details."""
    with FakeBlockingClient() as client, FakeBlockingClient(evicts=True) as evicting:
        limit = limit_of(client, fail_open=True)
        client.fail_next("increment", Reason.NO_QUORUM, times=3)
        with pytest.raises(NoQuorumError):
            limit_of(client).take()
        decisions = [limit.take() for _ in range(3)]
        assert decisions == [(True, 0, 0)] * 3
        assert [each.failed_open for each in decisions] == [True, True, False]
        assert caplog.text.count("lets requests pass") == 1
        client.fail_next("get", Reason.NO_QUORUM, times=2)
        assert not limit.take()
        for reason in (Reason.PERMISSION_DENIED, Reason.WRONG_TYPE):
            client.fail_next("increment", reason)
            with pytest.raises(HoldfastError, match=reason.name):
                limit.take()
        with pytest.raises(NamespaceEvictsError):
            limit_of(evicting, fail_open=True).take()


def test_a_forgotten_await_lets_nobody_pass():
    """`take` is still a coroutine function for tasks and mocks."""
    limit = RateLimit(FakeClient(), prefix="a/", limit=1, per=60)
    with pytest.raises(InvalidError, match="`await` is missing before `take"):
        bool(limit.take())
    assert asyncio.run(limit.take())
    with mock.patch.object(RateLimit, "take") as take:
        assert isinstance(take, mock.AsyncMock)


@pytest.mark.parametrize("fail_open", [False, True])
def test_a_limit_that_is_reached_refuses_also_after_an_attempt_in_doubt(fail_open):
    """The leader has changed during the call, and the repeat has found the counter full."""
    with FakeBlockingClient() as client:
        limit = limit_of(client, fail_open=fail_open)
        assert limit.take()
        client.fail_next("increment", error(Reason.CONDITION_FAILED, "full", outcome=Outcome.UNKNOWN))

        assert limit.take() == (False, 0, 60)


def test_a_running_window_goes_on_under_the_name_that_the_latest_release_gives_it():
    with FakeBlockingClient() as client:
        client.put("login/anna#578f63f57cb36b1d", "4", ttl=30)
        logins = BlockingRateLimit(client, prefix="login/", limit=5, per=60)

        assert logins.take("anna") == (True, 0, 0.0)
        assert logins.take("anna") == (False, 0, 30.0)
