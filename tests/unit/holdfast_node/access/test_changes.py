"""Which changes to the access table are refused, and how a full table makes room."""

from __future__ import annotations

import pytest
from holdfast._shared.device_names import revocation_key
from holdfast.errors import ConditionFailedError, InvalidError
from holdfast.v1 import access_pb2 as pb
from holdfast_cli.access.devices import revocation_name
from holdfast_node.access import changes
from holdfast_node.access.table import ENABLED, FIRST_PERMISSIONS, REVOKED, TOKEN, AccessTable
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL

NOW_MS = 1000


@pytest.fixture(params=["rows", "bytes"])
def change_of_full_table(request, monkeypatch):
    def make(**tokens: dict) -> changes.Change:
        rows = {
            **FIRST_PERMISSIONS,
            REVOKED + "old": pb.Revocation(key="old", revoked_ms=1).SerializeToString(),
        }
        for name, fields in tokens.items():
            token = pb.ApiToken(id=name, user="admin", description="x" * 100, **fields)
            rows[TOKEN + name] = token.SerializeToString()
        if request.param == "rows":
            monkeypatch.setattr(changes, "ROWS_MAX", len(rows))
        else:
            monkeypatch.setattr(changes, "TABLE_BYTES_MAX", sum(map(len, rows.values())))
        return changes.Change(AccessTable(1, rows), (), NOW_MS)

    return make


@pytest.mark.parametrize(
    ("method", "message"),
    [
        (changes.Change.create_token, pb.CreateTokenRequest(user="admin", never_expires=True)),
        (changes.Change.revoke_certificate, pb.RevokeCertificateRequest(key="a" * 64)),
        (changes.Change.set_user, pb.SetUserRequest(name="ann", create=True)),
    ],
)
def test_any_change_takes_the_room_of_the_token_that_expired_first(change_of_full_table, method, message):
    change = change_of_full_table(
        signing={"expires_ms": 1, "signs": True}, second={"expires_ms": 3}, first={"expires_ms": 2}
    )

    method(change, message)
    change.finish(by_token=False)

    assert [key for key, row in change.rows.items() if not row] == [TOKEN + "first"]


def test_valid_tokens_and_revocations_keep_their_room(change_of_full_table):
    change = change_of_full_table(permanent={}, valid={"expires_ms": NOW_MS + 1})
    change.create_token(pb.CreateTokenRequest(user="admin", never_expires=True))

    with pytest.raises(ConditionFailedError, match="are limited to"):
        change.finish(by_token=False)


@pytest.mark.parametrize("fields", [{}, {"ttl_ms": 1, "never_expires": True}])
def test_a_token_needs_a_lifetime_or_the_choice_to_have_none(fields):
    change = changes.Change(AccessTable(1, FIRST_PERMISSIONS), (), NOW_MS)

    with pytest.raises(InvalidError, match=r"ttl_ms: .* never_expires"):
        change.create_token(pb.CreateTokenRequest(user="admin", **fields))
    assert not change.rows
    assert not change.create_token(pb.CreateTokenRequest(user="admin", never_expires=True))[
        "token"
    ].expires_ms


@pytest.mark.parametrize("device", ["lamp", "é" * 300])
def test_without_access_control_a_device_is_revoked_only_for_bridges(device):
    change = changes.Change(AccessTable(), (), NOW_MS)
    name = revocation_name(f"device {device}")
    request = pb.RevokeCertificateRequest(key=revocation_key(device), name=name)

    with pytest.raises(ConditionFailedError, match="access control is off"):
        change.revoke_certificate(request)
    assert not change.rows
    request.bridges_only = True
    change.revoke_certificate(request)
    assert list(change.rows) == [REVOKED + request.key]


def test_the_calls_of_the_previous_release_work_until_the_upgrade_is_finalized():
    table = AccessTable(1, {key: row for key, row in FIRST_PERMISSIONS.items() if key != ENABLED})
    change = changes.Change(table, (), NOW_MS, SAFE_DEFAULTS_LEVEL - 1)
    request = pb.RevokeCertificateRequest(key=revocation_key("lamp"), name="device lamp")

    assert not change.create_token(pb.CreateTokenRequest(user="admin"))["token"].expires_ms
    assert change.revoke_certificate(request)["revocation"].key == request.key
    request.bridges_only = False  # as a client of this release sends it
    with pytest.raises(ConditionFailedError):
        change.revoke_certificate(request)
