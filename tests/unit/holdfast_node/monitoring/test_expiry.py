"""Which client certificates a node warns about, and for how long."""

from __future__ import annotations

import math
import time

import pytest
from holdfast_node.monitoring.expiry import CLIENTS_MAX, DAY_S, ExpiringClients, warning_time


@pytest.mark.parametrize(
    ("lifetime_days", "chain_ends_on", "warns_on"),
    [(365, 365, 351), (365, 100, 86), (20, 20, 15), (1, 1, math.inf)],
)
def test_the_warning_begins_after_an_automatic_renewal_was_due(lifetime_days, chain_ends_on, warns_on):
    end = time.strftime("%b %d %H:%M:%S %Y GMT", time.gmtime(lifetime_days * DAY_S))
    decoded = {"notBefore": "Jan  1 00:00:00 1970 GMT", "notAfter": end}

    assert warning_time(decoded, chain_ends_on * DAY_S) == warns_on * DAY_S


def test_a_daily_client_is_remembered_between_its_runs_and_then_forgotten():
    clients = ExpiringClients()
    clients.record_expiring("backup", 5 * DAY_S, now=0)

    assert clients.problems(DAY_S) == [
        "the certificate of client 'backup', or its CA, expires at 1970-01-06 00:00 UTC"
    ]
    assert clients.problems(2 * DAY_S) == []


@pytest.mark.parametrize("is_still_used", [False, True])
def test_a_renewal_ends_the_warning_unless_the_old_certificate_is_still_used(is_still_used):
    clients = ExpiringClients()
    clients.record_expiring("shop", DAY_S, now=0)
    clients.record_renewed("shop")
    if is_still_used:
        clients.record_expiring("shop", DAY_S, now=4)

    assert bool(clients.problems(60)) == is_still_used


def test_a_large_fleet_takes_bounded_memory_and_one_sentence():
    clients = ExpiringClients()
    for number in range(2 * CLIENTS_MAX):
        clients.record_expiring(f"lamp-{number}", DAY_S + number, now=0)

    (text,) = clients.problems(0)
    assert "'lamp-0'" in text
    assert text.endswith(f"at least {CLIENTS_MAX - 1} others")
