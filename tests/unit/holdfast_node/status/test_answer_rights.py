"""What a status says of a followed table to each kind of caller."""

from types import SimpleNamespace

import pytest
from holdfast.v1.access_pb2 import Right
from holdfast.v1.cluster_pb2 import GetStatusResponse, ShardStatus
from holdfast.v1.placement_pb2 import Namespace
from holdfast_node.access.permissions import Grants
from holdfast_node.status.answer import _add_namespaces


@pytest.mark.parametrize(
    ("permission", "table"),
    [("PERMISSION_READ", "crm.lamps"), ("PERMISSION_WRITE", "crm.lamps"), ("PERMISSION_DEVICE", "")],
)
def test_a_device_does_not_learn_the_name_of_a_followed_table(permission, table):
    prefix = b"" if permission == "PERMISSION_DEVICE" else b"lamp-"
    grants = Grants("lamp-1", [Right(permission=permission, namespace="fleet", prefix=prefix)])
    gathered = SimpleNamespace(
        view=SimpleNamespace(shards={2: ShardStatus(group=2, state="STATE_HEALTHY")}),
        map=SimpleNamespace(overlapping=lambda *_: [SimpleNamespace(group=2)]),
        namespaces=[Namespace(name="fleet", device_rules={"table": {"name": "crm.lamps"}})],
        stored=None,
    )
    answer = GetStatusResponse()

    _add_namespaces(answer, gathered, grants)

    (status,) = answer.namespaces
    assert status.namespace.device_rules.table.name == table
