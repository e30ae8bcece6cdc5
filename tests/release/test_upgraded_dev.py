"""`holdfast dev` brings the data of an earlier release to the highest feature level, unasked."""

from __future__ import annotations

import sys

import pytest
from holdfast._shared.network.settings import VARIABLES
from holdfast_chaos.cluster import releases
from holdfast_node.feature_levels import LEVEL_MAX

from tests.integration.dev_cluster import dev, free_base_port
from tests.release import released

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("options", [(), ("--secure",)], ids=["plain", "secure"])
@pytest.mark.parametrize("release", ["0.6.0", releases.LATEST])
def test_dev_finalizes_its_own_cluster(tmp_path, monkeypatch, release, options):
    released.require(release)
    base = free_base_port()
    variables = [f"{name}={value}" for name, value in released.environment(release).items()]
    command = ["env", *variables, sys.executable, "-m", "holdfast_cli"]
    with dev(tmp_path, base, *options, command=command) as old:
        if options:
            monkeypatch.setenv("HOLDFAST_TOKEN", old.facts["token"])
            monkeypatch.setenv(VARIABLES["ca"], old.facts["tls_ca"])
        old.json("put", "key", "kept")
        assert old.json("cluster", "upgrade")["active_level"] < LEVEL_MAX
        old.stop()

    with dev(tmp_path, base) as today:
        assert today.json("cluster", "upgrade")["active_level"] == LEVEL_MAX
        assert today.json("get", "key")["value"] == "kept"
        assert "is upgraded to this release" in today.stop()
