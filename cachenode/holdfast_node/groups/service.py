"""The handlers of holdfast.v1.Groups. permissions.py has checked the caller; methods.py does the work."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from holdfast._shared.protocol.arguments import checked_namespace
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.v1 import groups_pb2 as pb

from holdfast_node.groups.methods import GroupMethods
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Method, methods_of
from holdfast_node.rollouts.service import RolloutsService

NAMES: Final = ("List", "Get", "Apply", "Delete")


class GroupsService:
    """Checks the namespace of each Groups call, and passes the call to `GroupMethods`."""

    def __init__(self, context: NodeContext, rollouts: RolloutsService) -> None:
        self._context = context
        self._rollouts = rollouts

    def methods(self) -> list[Method]:
        return methods_of(pb, "Groups", {name: partial(self._serve, name.lower()) for name in NAMES})

    async def _serve(self, method: str, request: Any, call: Call) -> Any:
        await self._context.formed()
        namespace = checked_namespace(request.namespace or DEFAULT_NAMESPACE)
        store = await self._rollouts.opened(namespace, call, to_start=method in ("apply", "delete"))
        return await getattr(GroupMethods(*self._rollouts.parts_for(store)), method)(request)
