"""What a mirror copies of its source's access table, and whom that keeps out."""

from __future__ import annotations

import pytest
from holdfast._shared.device_names import revocation_key
from holdfast.errors import InvalidError
from holdfast.v1 import access_pb2 as pb
from holdfast_node.access import mirrored
from holdfast_node.access import table as t
from holdfast_node.access.authorizer import NODE, Authorizer, Claim
from holdfast_node.access.changes import Change
from holdfast_node.access.table import AccessTable

KEY, OTHER = "a" * 64, "b" * 64


def table_with(**rows):
    return AccessTable().changed({key: row.SerializeToString() for key, row in rows.items()})


def copied(table, namespace, *keys):
    revocations = [pb.Revocation(key=key, revoked_ms=5) for key in keys]
    return table.changed(mirrored.revocation_rows(table, namespace, revocations))


def keys_for(table, namespace):
    return [each.key for each in mirrored.revocations_for(table, namespace)]


def test_a_copy_replaces_only_the_earlier_one_of_its_namespace():
    table = copied(copied(AccessTable(), "shop", KEY, OTHER), "fleet", KEY)
    assert len(table.rows) == 2

    table = copied(table, "shop")

    assert (keys_for(table, "shop"), keys_for(table, "fleet"), len(table.rows)) == ([], [KEY], 1)
    assert not mirrored.revocation_rows(table, "fleet", mirrored.revocations_for(table, "fleet"))


def test_a_source_gives_no_names_and_no_revocations_of_its_users_and_hosts():
    rows = (
        pb.Revocation(key=KEY, name="device of another tenant", revoked_ms=5),
        pb.Revocation(key=OTHER, user="ann", issued_before_ms=5),
        pb.Revocation(key="c" * 64, host="eu-1", issued_before_ms=5),
    )
    table = table_with(**{t.REVOKED + row.key: row for row in rows})

    assert mirrored.revocations_for(table, "shop") == [pb.Revocation(key=KEY, revoked_ms=5)]


def test_a_copy_cannot_name_another_row():
    with pytest.raises(InvalidError, match="is not a revocation"):
        copied(AccessTable(), "shop", "../enabled")


def test_a_copied_revocation_denies_only_its_namespace_and_never_a_node():
    rights = [pb.Right(permission=each, namespace=t.ALL) for each in (t.READ, t.CONSUME, t.DEVICE)]
    rows = {"role/all": pb.Role(name="all", rights=rights), "user/*": pb.User(name="*", roles=["all"])}
    table = table_with(**rows).changed({t.ENABLED: b"1"})
    authorizer = Authorizer(copied(table, "fleet", KEY, revocation_key("stolen")))

    def uses(claim):
        grants = authorizer.identify(claim).grants
        return [name for name in ("fleet", "shop") if grants.sees(name) and any(grants.to_keys(name))]

    assert uses(Claim("ann", keys=KEY)) == uses(Claim("stolen", keys=OTHER)) == ["shop"]
    assert uses(Claim("ann", keys=OTHER)) == uses(Claim(NODE, keys=KEY)) == ["fleet", "shop"]
    barred = authorizer.identify(Claim("ann", keys=KEY)).grants
    assert (barred.consumes("fleet"), barred.is_device_in("fleet")) == (False, False)
    assert not authorizer.revoked


def test_lifting_a_revocation_lifts_its_copy():
    table = copied(table_with(**{t.REVOKED + KEY: pb.Revocation(key=KEY)}), "shop", KEY)
    change = Change(table, (), 0)

    change.unrevoke_certificate(pb.UnrevokeCertificateRequest(key=KEY))

    assert not table.changed(change.rows).rows


@pytest.mark.parametrize(
    ("own", "source", "taken"),
    [
        (
            {},
            {"audit_writes": True, "refuse_after_ms": 9000},
            {"audit_writes": True, "refuse_after_ms": 9000},
        ),
        ({"keep_authors": True, "refuse_after_ms": 3000}, {"keep_authors": False, "refuse_after_ms": 0}, {}),
        ({"refuse_after_ms": 3000}, {"refuse_after_ms": 9000}, {}),
        ({"refuse_after_ms": 9000}, {"refuse_after_ms": 3000}, {"refuse_after_ms": 3000}),
    ],
)
def test_settings_only_become_stricter(own, source, taken):
    """The administrator of a namespace must not end its own audit."""
    table = table_with(**{t.NAMESPACE + "shop": pb.NamespaceAccess(name="shop", **own)})

    assert mirrored.stricter_settings(table, "shop", pb.NamespaceAccess(**source)) == pb.NamespaceAccess(
        **taken
    )
