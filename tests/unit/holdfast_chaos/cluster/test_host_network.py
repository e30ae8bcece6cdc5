"""What hosts need. `tests/integration/test_hosts.py` makes real ones."""

from __future__ import annotations

import pytest
from holdfast_chaos.cluster import host_network

pytestmark = pytest.mark.extended


def test_nothing_is_made_in_the_namespaces_of_the_machine(tmp_path, monkeypatch):
    """No command runs before the harness has left them."""
    monkeypatch.setattr(host_network, "_run", lambda *words, **_: pytest.fail(f"it ran {words}"))

    with pytest.raises(OSError, match="only in namespaces of the harness"):
        host_network.HostNetwork(tmp_path, [1], "ipv4").open()


def test_missing_programs_are_named(tmp_path, monkeypatch):
    """With the packages that have them."""
    monkeypatch.setenv("PATH", str(tmp_path))

    assert "install iproute2, nftables" in host_network.obstacle()
