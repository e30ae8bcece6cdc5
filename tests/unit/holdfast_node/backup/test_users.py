"""Which permissions a restore gives back, and what it says of users that were deleted since the backup."""

from __future__ import annotations

import pytest
from holdfast.errors import HoldfastError
from holdfast.v1 import access_pb2 as pb
from holdfast.v1.backup_pb2 import Catalog
from holdfast_node.access import table as t
from holdfast_node.backup.users import check_deleted_users, fit_permissions

RIGHTS = [pb.Right(permission=t.READ, namespace=name) for name in ("shop", "*")]
ROLE = {"role/a": pb.Role(name="a", rights=RIGHTS).SerializeToString()}
DROPPED = {"role/a": pb.Role(name="a", rights=RIGHTS[1:]).SerializeToString()}
WITH_SHOP = Catalog(namespaces=[{"name": "shop", "home": 7}], access=ROLE)
WITHOUT_SHOP = Catalog(access=ROLE | {"deleted/shop": b"7"})


@pytest.mark.parametrize(
    ("saved", "present", "homes", "rows"),
    [
        pytest.param(WITH_SHOP, {}, {"shop": 7}, {}, id="the same"),
        pytest.param(WITH_SHOP, ROLE, {"shop": 8}, DROPPED, id="a successor"),
        pytest.param(WITH_SHOP, {"deleted/shop": b"8"}, {}, DROPPED, id="a deleted successor"),
        pytest.param(WITH_SHOP, {}, {}, {"deleted/shop": b"7"}, id="not restored"),
        pytest.param(WITHOUT_SHOP, {}, {}, {"deleted/shop": b"7"}, id="deleted before the backup"),
        pytest.param(WITHOUT_SHOP, {}, {"shop": 7}, {}, id="left out of the backup"),
        pytest.param(Catalog(access=ROLE), {}, {"shop": 8}, DROPPED, id="unknown"),
        pytest.param(Catalog(access=ROLE), ROLE, {"shop": 8}, {}, id="unknown, but held"),
    ],
)
def test_a_permission_returns_only_to_its_own_namespace(saved, present, homes, rows):
    fitted = fit_permissions(saved, present, homes)

    assert fitted.rows == rows
    assert ["without read in shop" in note for note in fitted.notes] == [True] * (rows == DROPPED)


ALICE = {"user/alice": pb.User(name="alice", roles=["admin"]).SerializeToString()}
DELETION = {"revoked/abc": pb.Revocation(key="abc", user="alice", issued_before_ms=5).SerializeToString()}


def token(**fields):
    return {"token/1": pb.ApiToken(id="1", user="alice", **fields).SerializeToString()}


def check(saved, present):
    return check_deleted_users(Catalog(access=ALICE | saved, access_enabled=True), present, now_ms=10)


@pytest.mark.parametrize(("saved", "present"), [(t.FIRST_PERMISSIONS, {}), (token(), {}), ({}, ALICE)])
def test_a_user_that_returns_with_revoked_certificates_is_named(saved, present):
    (note,) = check(saved, DELETION | present)

    assert "`holdfast certs unrevoke abc`" in note
    assert check(saved | DELETION, DELETION | present) == [], "that deletion is older than the backup"


@pytest.mark.parametrize("saved", [{}, token(expires_ms=9), token(device="lamp")])
def test_a_restore_that_locks_out_every_administrator_is_refused(saved):
    with pytest.raises(HoldfastError, match=r"no administrator .* `holdfast certs unrevoke abc`"):
        check(saved, DELETION)
