"""`holdfast.admin` for programs without an event loop."""

from __future__ import annotations

import os
import weakref
from collections.abc import Iterable
from contextlib import suppress
from typing import Self

from holdfast._blocking.adapters import Adapter, blocking
from holdfast._blocking.loop_thread import LoopThread
from holdfast._shared.network.settings import Tls
from holdfast.admin._client import AdminClient, check_admin_settings, open_admin
from holdfast.errors import ClientUnusableError


class BlockingAdminClient(Adapter[AdminClient]):
    """The blocking form of `AdminClient`, with the same methods. Any number of threads may use it."""

    def __init__(self, thread: LoopThread, client: AdminClient) -> None:
        super().__init__(thread, client)
        close = client._connection.close
        self._finalizer = weakref.finalize(self, thread.stop_soon, weakref.ref(client), close)
        self._finalizer.atexit = False

    create_namespace = blocking(AdminClient.create_namespace)
    get_namespace = blocking(AdminClient.get_namespace)
    list_namespaces = blocking(AdminClient.list_namespaces)
    change_namespace = blocking(AdminClient.change_namespace)
    delete_namespace = blocking(AdminClient.delete_namespace)
    list_nodes = blocking(AdminClient.list_nodes)
    list_shards = blocking(AdminClient.list_shards)
    get_successors = blocking(AdminClient.get_successors)
    split_shard = blocking(AdminClient.split_shard)
    merge_shards = blocking(AdminClient.merge_shards)
    move_shard = blocking(AdminClient.move_shard)
    transfer_leader = blocking(AdminClient.transfer_leader)
    list_plans = blocking(AdminClient.list_plans)
    get_plan = blocking(AdminClient.get_plan)
    wait_for_plan = blocking(AdminClient.wait_for_plan)
    cancel_plan = blocking(AdminClient.cancel_plan)

    def close(self) -> None:
        """Closes the client and ends its background thread. May be called more than once."""
        with suppress(ClientUnusableError):  # it is closed, or belongs to the parent process
            self._thread.run(self._inner.aclose())
            self._finalizer.detach()
            self._thread.stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<BlockingAdminClient {self._inner!r}>"


def connect_blocking(
    endpoints: str | Iterable[str] | None = None,
    *,
    timeout_s: float = 5.0,
    tls: Tls | bool | None = None,
    api_token: str | os.PathLike[str] | None = None,
) -> BlockingAdminClient:
    """Connects to a cluster and returns a `BlockingAdminClient`, for programs without an event loop.

    Takes the same arguments as `holdfast.admin.connect`. Close the client, or use it in a `with` statement.
    """
    settings = check_admin_settings(endpoints, timeout_s, tls, api_token)
    thread = LoopThread()
    try:
        return BlockingAdminClient(thread, thread.run(open_admin(settings)))
    except BaseException:
        thread.stop()
        raise
