"""What `holdfast token` prints and refuses by itself."""

from __future__ import annotations

import pytest
from holdfast.v1 import access_pb2 as pb
from holdfast_cli.access import token

from tests.unit.holdfast_cli.console import Console


@pytest.mark.parametrize(("expires_ms", "is_expired"), [(1000, True), (2**42, False), (0, False)])
def test_only_an_expired_token_is_marked(monkeypatch, expires_ms, is_expired):
    answer = pb.ListTokensResponse(tokens=[{"id": "a", "expires_ms": expires_ms}])
    monkeypatch.setattr(token, "call_admin", lambda *_: answer)
    console = Console()

    assert ("(expired)" in console.run("token", "list").stdout) is is_expired
    assert console.json("token", "list")[0]["expired"] is is_expired
    assert console.json("token", "show", "a")["expired"] is is_expired


def test_tokens_of_a_fleet_that_could_not_be_extended_are_not_created(monkeypatch, tmp_path):
    monkeypatch.setattr(token, "call_admin", lambda *_, **__: pytest.fail("the cluster was called"))
    (names := tmp_path / "names").write_text("lamp-1\n")

    result = Console().run("token", "create", "lamps", "--devices", str(names))

    assert (result.exit_code, result.stdout, "add --key FILE" in result.stderr) == (2, "", True)
