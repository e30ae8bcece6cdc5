"""holdfast._shared.host_port: brackets belong to the address, and not to the host."""

from __future__ import annotations

import pytest
from holdfast._shared import host_port


@pytest.mark.parametrize(
    ("address", "host"),
    [
        ("a.b:7400", "a.b"),
        ("10.0.0.1:7400", "10.0.0.1"),
        ("[::1]:7400", "::1"),
        ("[fe80::1%e]:7400", "fe80::1%e"),
    ],
)
def test_splitting_and_joining_undo_each_other(address, host):
    assert host_port.split(address) == (host, "7400")
    assert host_port.join(host, 7400) == address
    assert host_port.with_port(address, 1) == address.replace("7400", "1")


def test_text_without_a_colon_has_no_host():
    assert host_port.host("7400") == ""
