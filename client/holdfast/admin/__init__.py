"""Manages a cluster's namespaces, nodes, shards and plans from a program. See docs/clients/python.md.

```python
import holdfast.admin

async with holdfast.admin.connect("127.0.0.1:7400") as admin:
    await admin.create_namespace("shop", exist_ok=True)
```
"""

from holdfast.admin._blocking import BlockingAdminClient, connect_blocking
from holdfast.admin._client import AdminClient, connect
from holdfast.admin._results import Limits, Namespace, Node, Plan

__all__ = [
    "AdminClient",
    "BlockingAdminClient",
    "Limits",
    "Namespace",
    "Node",
    "Plan",
    "connect",
    "connect_blocking",
]
