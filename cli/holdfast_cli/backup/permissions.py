"""Decides how a backup's users and access settings are restored.

Invariant: unless the operator asks for it, a restore of all namespaces into a new cluster does not omit the
backup's users, and no restore puts keys into a cluster that lacks the access control or revocations that
protected them.
"""

from __future__ import annotations

from collections.abc import Mapping

from holdfast.errors import Reason, error
from holdfast.v1 import access_pb2
from holdfast.v1 import backup_pb2 as pb
from holdfast_node.backup.users import check_deleted_users, fit_permissions

_SETTINGS, _REVOKED, _DELETED = "namespace/", "revoked/", "deleted/"
STAYS_ON = (
    "access control stays on, although the backup has it off: give the clients users with `holdfast user"
    " create`, or admit everybody with `holdfast auth disable`"
)


def should_restore_users(
    saved: pb.Catalog, known: pb.GetCatalogResponse, *, requested: bool | None, is_all: bool
) -> bool:
    """Returns whether the backup's users replace the cluster's users.

    `requested` is True for --replace-users, False for --no-users, and None for neither. `is_all` says whether
    all namespaces are restored. Raises HoldfastError if the operator must decide.
    """
    present = known.catalog
    if requested is False or known.restore.whole_cluster:
        return requested is not False
    if requested:
        return True
    # Within one incarnation of a cluster, any difference is a deliberate change made since the backup.
    is_other = (saved.cluster_id, saved.incarnation or 1) != (present.cluster_id, present.incarnation)
    access_keys = (key for key in saved.access if not key.startswith((_SETTINGS, _DELETED)))
    if saved.access_enabled and not present.access_enabled:
        risk = (
            "the backup has access control on and this cluster has it off, so anyone could read the restored"
            " keys"
        )
    elif is_other and any(key.startswith(_REVOKED) and key not in present.access for key in saved.access):
        risk = "the backup has revoked certificates that this cluster would accept"
    elif is_all and is_other and any(saved.access[key] != present.access.get(key) for key in access_keys):
        risk = "the backup has users, roles or tokens that this cluster lacks"
    else:
        return False
    raise error(
        Reason.CONDITION_FAILED,
        f"{risk}, and the nodes are not waiting for a restore (--restore). Add --replace-users to replace"
        " the cluster's users with the backup's, or --no-users to restore only the keys",
    )


def access_after_restore(
    saved: pb.Catalog, known: pb.GetCatalogResponse, *, users: bool
) -> tuple[bool, list[str]]:
    """Returns whether access control will be on after the restore, and notes for the operator.

    `users` is the result of `should_restore_users`.
    """
    if not known.restore.founder_only:
        return (users and saved.access_enabled) or known.catalog.access_enabled, []
    if not users:
        return known.catalog.access_enabled, ["the backup's users are left out: see `holdfast user create`"]
    if not saved.access_enabled:
        return True, [STAYS_ON]
    if "user/admin" not in saved.access:
        return True, ["the backup has no user admin: afterwards use one of its administrators, or admin.sock"]
    return True, []


def fit_users(saved: pb.Catalog, known: pb.GetCatalogResponse, names: Mapping[str, str]) -> list[str]:
    """Changes the backup's roles as the cluster will, and returns notes on what its users lack afterwards.

    Raises HoldfastError if the cluster would refuse these users at the end of the restore.
    """
    present = known.catalog
    homes = {each.name: each.home for each in present.namespaces}
    homes |= {names[each.name]: each.home for each in saved.namespaces if each.name in names}
    fitted = fit_permissions(saved, present.access, homes)
    saved.access.update(fitted.rows)
    return fitted.notes + check_deleted_users(saved, present.access, known.now_ms)


def namespace_settings(
    saved: pb.Catalog, present: pb.Catalog, names: Mapping[str, str]
) -> list[access_pb2.NamespaceAccess]:
    """Returns the access settings of the restored namespaces, under their new names.

    Where the backup and the cluster differ, the stricter value wins.
    """
    settings = []
    for name, new_name in names.items():
        old = access_pb2.NamespaceAccess.FromString(saved.access.get(_SETTINGS + name, b""))
        own = access_pb2.NamespaceAccess.FromString(present.access.get(_SETTINGS + new_name, b""))
        if _SETTINGS + name in saved.access:
            settings.append(
                access_pb2.NamespaceAccess(
                    name=new_name,
                    audit_writes=old.audit_writes or own.audit_writes,
                    keep_authors=old.keep_authors or own.keep_authors,
                    refuse_after_ms=min(filter(None, (old.refuse_after_ms, own.refuse_after_ms)), default=0),
                )
            )
    return settings


def add_settings(catalog: pb.Catalog, settings: list[access_pb2.NamespaceAccess]) -> None:
    """Adds namespace access settings to the catalog, whose access table will replace the cluster's."""
    for each in settings:
        catalog.access[_SETTINGS + each.name] = each.SerializeToString()
