"""A full access table makes room by removing expired tokens, and nothing else."""

from __future__ import annotations

import pytest
from holdfast.errors import ConditionFailedError
from holdfast.v1 import access_pb2 as pb
from holdfast_node.access import changes
from holdfast_node.access.table import FIRST_PERMISSIONS, REVOKED, TOKEN, AccessTable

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
        (changes.Change.create_token, pb.CreateTokenRequest(user="admin")),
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
    change.create_token(pb.CreateTokenRequest(user="admin"))

    with pytest.raises(ConditionFailedError, match="are limited to"):
        change.finish(by_token=False)
