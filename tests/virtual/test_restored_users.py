"""What the placement leader makes of a backup's users, whichever client restores them."""

from __future__ import annotations

import grpc
import pytest
from holdfast.v1 import access_pb2
from holdfast.v1 import backup_pb2 as pb
from holdfast.v1.access_pb2_grpc import AccessStub
from holdfast.v1.backup_pb2_grpc import BackupStub

from tests.virtual.scenarios import with_cluster

pytestmark = pytest.mark.slow


@with_cluster(1)
async def test_restored_users_get_no_later_namespace_and_keep_an_administrator(cluster):
    backup, access = BackupStub(cluster.stubs(1).channel), AccessStub(cluster.stubs(1).channel)

    async def catalog():
        return (await backup.GetCatalog(pb.GetCatalogRequest())).catalog

    await cluster.create("shop")
    right = {"permission": "PERMISSION_READ", "namespace": "shop"}
    await access.SetRole(access_pb2.SetRoleRequest(name="a", create=True, grant=[right]))
    await access.SetUser(access_pb2.SetUserRequest(name="alice", create=True, grant=["admin"]))
    saved = await catalog()
    await access.DeleteUser(access_pb2.DeleteUserRequest(name="alice"))
    await cluster.ask("DeleteNamespace", name="shop", confirm="shop")
    assert "deleted/shop" in (await catalog()).access
    await cluster.create("shop")
    await backup.BeginRestore(pb.BeginRestoreRequest(id=1, namespaces=["other"]))

    saved.access_enabled = True
    with pytest.raises(grpc.RpcError, match="no administrator"):
        await backup.EndRestore(pb.EndRestoreRequest(id=1, catalog=saved, replace_users=True))
    saved.access_enabled = False
    await backup.EndRestore(pb.EndRestoreRequest(id=1, catalog=saved, replace_users=True))

    assert not access_pb2.Role.FromString((await catalog()).access["role/a"]).rights
