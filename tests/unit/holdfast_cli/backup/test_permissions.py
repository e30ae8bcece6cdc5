"""When a restore brings users, leaves them, or asks."""

from __future__ import annotations

import pytest
from holdfast.errors import HoldfastError
from holdfast.v1 import backup_pb2 as pb
from holdfast.v1.access_pb2 import NamespaceAccess
from holdfast_cli.backup.permissions import namespace_settings, should_restore_users

SAVED = pb.Catalog(incarnation=7, access={"user/ann": b"ann"}, access_enabled=True)


def cluster(incarnation=8, access_enabled=True, **fields):
    catalog = pb.Catalog(incarnation=incarnation, access_enabled=access_enabled)
    catalog.access.update(fields.pop("access", {}))
    return pb.GetCatalogResponse(catalog=catalog, **fields)


@pytest.mark.parametrize(
    ("known", "asked", "is_all", "result"),
    [
        (cluster(restore={"whole_cluster": True}), None, True, True),
        (cluster(restore={"whole_cluster": True}), False, True, False),
        (cluster(access_enabled=False), None, False, "anyone could read"),
        (cluster(access_enabled=False), False, True, False),
        (cluster(), None, True, "that this cluster lacks"),
        (cluster(), None, False, False),
        (cluster(), True, True, True),
        (cluster(access=SAVED.access), None, True, False),
        (cluster(incarnation=7), None, True, False),
    ],
)
def test_users_stay_behind_only_if_asked_or_if_nothing_is_lost(known, asked, is_all, result):
    """Nothing is lost if the cluster has them, or has deleted them since its own backup."""
    if isinstance(result, bool):
        assert should_restore_users(SAVED, known, requested=asked, is_all=is_all) is result
        return
    with pytest.raises(HoldfastError, match=result):
        should_restore_users(SAVED, known, requested=asked, is_all=is_all)


def test_revocations_stay_behind_only_if_asked():
    """Also with one namespace: those certificates could read its keys."""
    saved = pb.Catalog(incarnation=7, access={"revoked/ab": b"ab"})

    with pytest.raises(HoldfastError, match="revoked certificates"):
        should_restore_users(saved, cluster(access_enabled=False), requested=None, is_all=False)
    assert not should_restore_users(
        saved, cluster(access={"revoked/ab": b"later"}), requested=None, is_all=False
    )


def test_the_stricter_access_settings_count():
    """They follow a namespace to its new name."""

    def catalog(name, **settings):
        return pb.Catalog(
            access={f"namespace/{name}": NamespaceAccess(name=name, **settings).SerializeToString()}
        )

    saved = catalog("pay", audit_writes=True, keep_authors=False, refuse_after_ms=9000)
    present = catalog("old", keep_authors=True, refuse_after_ms=5000)

    assert namespace_settings(saved, present, {"pay": "old", "other": "other"}) == [
        NamespaceAccess(name="old", audit_writes=True, keep_authors=True, refuse_after_ms=5000)
    ]
