"""Serves the calls that the device port passes on, with the handlers and checks of the main port."""

from __future__ import annotations

import asyncio
from typing import Any

from holdfast._shared.network.direct import EOF

from holdfast_node.requests.call import Call, StatusError
from holdfast_node.requests.caller import Credentials
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Methods
from holdfast_node.rpc.device_port.link import Link
from holdfast_node.v1.device_port_pb2 import NodeFrame, PortFrame


class RelayedCall:
    """One call, and the stream of its responses."""

    def __init__(
        self, relayed: PortFrame.Call, link: Link[NodeFrame], context: NodeContext, methods: Methods
    ) -> None:
        self._id, self._link = relayed.id, link
        self._written: asyncio.Future[None] | None = None
        credentials = Credentials(  # without a node's secret: nobody may act for another user here
            authorization=relayed.authorization if relayed.HasField("authorization") else None,
            common_names=tuple(name.decode(errors="replace") for name in relayed.common_names),
            dns_names=tuple(name.decode(errors="replace") for name in relayed.dns_names),
            peer=relayed.peer,
        )
        call = Call(
            context.caller(credentials),
            context.now(),
            relayed.timeout_s if relayed.HasField("timeout_s") else None,
            on_start=lambda: link.frame().started.append(relayed.id),
        )
        call.stream = self
        self.task = asyncio.create_task(self._serve(methods, relayed, call))

    async def _serve(self, methods: Methods, relayed: PortFrame.Call, call: Call) -> None:
        try:
            response = await methods.serve(methods.find(relayed.method), relayed.request, call)
        except StatusError as status:
            trailers = {k: v.encode() if isinstance(v, str) else v for k, v in status.trailers}
            answers = self._link.frame().answers
            answers.add(id=self._id, code=status.code, details=status.message, trailers=trailers)
        else:
            self._link.frame().answers.add(id=self._id, code=0, response=response)
        finally:
            call.end()

    def on_written(self) -> None:
        """The port has passed on the last response."""
        if self._written is not None and not self._written.done():
            self._written.set_result(None)

    async def read(self) -> Any:
        """No method of this port takes a stream."""
        return EOF

    async def write(self, data: bytes) -> None:
        """Returns when the port has room for the next response."""
        self._link.frame().answers.add(id=self._id, response=data)
        self._written = asyncio.get_running_loop().create_future()
        await self._written
