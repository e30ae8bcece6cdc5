"""`client.rollouts` of a blocking client: each method runs that of `Rollouts` on the client's event loop."""

from __future__ import annotations

from typing import Any

from holdfast._blocking.adapters import Adapter, blocking, iterating
from holdfast.rollouts._client import Rollouts


class BlockingRollouts(Adapter[Rollouts]):
    """The blocking form of `Rollouts`, with the same methods."""

    def __init__(self, client: Adapter[Any]) -> None:
        super().__init__(client._thread, client._inner.rollouts, client)

    start = blocking(Rollouts.start)
    get = blocking(Rollouts.get)
    list = blocking(Rollouts.list)
    pause = blocking(Rollouts.pause)
    resume = blocking(Rollouts.resume)
    abort = blocking(Rollouts.abort)
    undo = blocking(Rollouts.undo)
    wait = blocking(Rollouts.wait)
    devices = iterating(Rollouts.devices)
