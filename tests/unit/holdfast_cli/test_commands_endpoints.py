"""The command line reads endpoints by the vectors that all clients share."""

from __future__ import annotations

import pytest
from holdfast_cli.calls import open_admin
from holdfast_cli.commands import Options

from tests.unit.holdfast.vectors import VECTORS
from tests.unit.holdfast_cli.console import Console


@pytest.mark.slow
@pytest.mark.parametrize("vector", VECTORS["endpoints"], ids=lambda vector: vector["text"])
def test_commands_read_endpoints_as_every_client_does(vector):
    options = Options.of_cluster(vector["text"], timeout_s=5)

    assert options.tls == vector["tls"]
    assert open_admin(options).endpoints == vector["addresses"]


@pytest.mark.parametrize("text", VECTORS["refused_endpoints"])
def test_commands_refuse_wrong_endpoints_without_showing_their_password(text):
    result = Console().run("node", "list", "--endpoints", text)

    assert result.exit_code == 1
    assert "--endpoints" in result.stderr
    assert "secret" not in result.stderr
