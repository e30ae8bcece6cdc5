"""Determines the identity of a node with `seeds`. The data directory decides, not the configuration.

- With data, it is the node that the directory names.
- Without data, it waits. If a seed is a member of the cluster, it joins under a new id (node/joining.py).
- While no seed answers as a member, it listens for InitCluster. That makes a cluster of this node alone,
  which the others then join.

Invariants (docs/internals/placement.md):
- Only the first seed bootstraps, only when asked, and only after each seed has answered that it is empty.
- With TLS, the first map enables access control, even if it closes the cluster for a restore.
- Every other empty node gets its id from the placement group, which never gives one twice.
- While a node joins, its port serves only the confirmation of its address, so it cannot bootstrap meanwhile.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import Any, Final

from holdfast._shared import system
from holdfast._shared.retry import SILENCE
from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import placement_pb2 as pb

from holdfast_node.access.authorizer import LOCAL, Authorizer
from holdfast_node.config import Config, ConfigError, first_map, split_address
from holdfast_node.config.node_config import NodeEntry
from holdfast_node.monitoring import health
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.network.http import HttpServer
from holdfast_node.network.server import Server
from holdfast_node.node import joining
from holdfast_node.node.data_directory import (
    NODE,
    DataDirectory,
    DirectoryRefusedError,
    check_new,
    new_incarnation,
    shape_of,
)
from holdfast_node.process.background import Background
from holdfast_node.process.machine import Machine
from holdfast_node.process.readiness import Stage
from holdfast_node.requests.call import Call, Code, StatusError
from holdfast_node.requests.caller import Caller, Credentials
from holdfast_node.requests.methods import Method, methods_of
from holdfast_node.requests.stages import Stages
from holdfast_node.rpc import convert, errors

log = logging.getLogger(__name__)

PAUSE_S: Final = 0.5
"""The pause between two rounds of queries to the seeds."""
ANSWER_S: Final = 2.0
BOOTSTRAP_USER: Final = "admin"
"""The user whose certificate may bootstrap a cluster. A node's may not."""
_ADVICE: Final = (
    ". If this node had data, mount its disk and restart it. For a new cluster, run `holdfast cluster init`"
)


async def settle(
    config: Config, check: Callable[[Config], list[int]], machine: Machine
) -> tuple[Config, joining.Joined | None]:
    """Determines the node's identity from its directory, or by joining or bootstrapping a cluster.

    It returns and raises the same as `joining.settle`, but with `seeds` it waits for as long as it takes.
    """
    known = DataDirectory.peek(config.data_dir)
    if not config.seeds:
        if config.join and known is None:
            return await _Waiting(config, machine, is_empty=True).join_once(check)
        return await joining.settle(
            config, lambda: machine.forwarder(NodeCertificates(config) if config.tls else None), check
        )
    if known is None:
        check_new(config.data_dir)
    elif known.cluster_id != config.cluster_id:
        raise DirectoryRefusedError(
            f"data directory {config.data_dir} belongs to cluster {known.cluster_id!r}, the configuration"
            f" names {config.cluster_id!r}: correct `cluster_id` or `data_dir`"
        )
    elif joining.has_metadata(config.data_dir) or DataDirectory.restore_metadata(config.data_dir):
        return replace(config, node=known.node, join=config.seeds[0]), None
    elif shape := DataDirectory.peek_shape(config.data_dir):  # its cluster may not have its first map yet
        if shape != shape_of(first_map(_as_first_node(config))):
            raise DirectoryRefusedError(
                f"data directory {config.data_dir} was made with a list [[nodes]], and has not heard from its"
                " cluster yet: start it once more with that configuration"
            )
        return _as_first_node(config), None
    if check(config) and known is None:
        message = "was issued with --id, but the cluster chooses the id: issue one without"
        raise ConfigError("tls.cert_file", message)
    return await _Waiting(config, machine, is_empty=known is None).run()


def _as_first_node(config: Config) -> Config:
    own = NodeEntry(1, config.advertise, config.advertised_http, config.zone, config.advertised_peer_port)
    return replace(config, node=own.id, nodes=(own,))


def protected_for_restore(config: Config) -> Config:
    """Gives a node that starts with `restore` the access control of `cluster init --restore`."""
    has_permissions = config.tls_mode == "require"
    try:
        _check_can_protect(config, has_permissions=has_permissions, restore=True)
    except HoldfastError as exc:
        raise ConfigError("restore", f"cannot be protected: {exc.message}") from None
    return replace(config, bootstraps_with_access_control=has_permissions)


def _check_can_protect(config: Config, *, has_permissions: bool, restore: bool) -> None:
    """Raises HoldfastError if the cluster would start closed even to its own hosts."""
    if has_permissions and config.tls is not None and not config.tls.require_client_cert:
        until = (
            "the restore has ended"
            if restore
            else "the cluster is bootstrapped and its administrator has one"
        )
        raise error(
            Reason.INVALID,
            f"{config.advertise} asks for no certificates, and a new cluster has no tokens yet: set"
            f" tls.require_client_cert = true until {until}",
        )


class _Waiting:
    """A node that is in no cluster yet. It acts as both the context and the handlers of its own `Server`."""

    def __init__(self, config: Config, machine: Machine, *, is_empty: bool) -> None:
        self.now: Callable[[], float] = system.monotonic
        self.stages = Stages()
        self._config = config
        self._may_bootstrap = is_empty and config.advertise in config.seeds
        # A certificate is required even if clients will not need one later, because there are no tokens yet.
        settings = config.tls and replace(config.tls, require_client_cert=True)
        self._port_config = replace(config, tls=settings, direct=False, shared_port=0, device_port=0)
        self._tls = NodeCertificates(self._port_config) if settings else None
        if self._tls is not None:
            self._tls.members = dict(enumerate(config.seeds, 1))
        self._new_forwarder = partial(machine.forwarder, self._tls)
        self._channels = self._new_forwarder()
        self._authorizer = Authorizer(None)
        self._reporter = machine.reporter
        self._own = pb.InitClusterResponse(
            cluster_id=config.cluster_id,
            seeds=config.seeds,
            address=config.advertise,
            incarnation=new_incarnation(),
        )
        (self._init_method,) = methods_of(pb, "Placement", {"InitCluster": self._init})
        (self._confirm_method,) = methods_of(pb, "Placement", {"JoinCluster": self._confirm})
        self._method = self._init_method  # the one that the port serves
        self._server: Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._bootstrapped: asyncio.Future[Config] = asyncio.get_running_loop().create_future()
        self._why = "the node asks its seeds for its cluster"

    async def run(self) -> tuple[Config, joining.Joined | None]:
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(self._channels.close)
            stack.push_async_callback(self._close_port)
            http = HttpServer(health.starting_pages(lambda: self._why), self._tls)
            stack.push_async_callback(http.close)
            await http.start(*split_address("http_address", self._config.http_address))
            background = Background(stack, has_failed := asyncio.Event())
            if self._tls is not None:
                background.run(self._tls.follow_files(lambda: None))
            while not self._bootstrapped.done():
                if has_failed.is_set():
                    raise joining.JoinRefusedError(background.failure)
                if (joined := await self._try_seeds()) is not None:
                    return joined
                if not gc.isenabled():  # __main__.py disables the collector until the node is ready
                    gc.collect()
                await asyncio.wait([self._bootstrapped], timeout=PAUSE_S)
            return self._bootstrapped.result(), None

    async def join_once(self, check: Callable[[Config], list[int]]) -> tuple[Config, joining.Joined | None]:
        """Joins through the `join` address, and raises instead of waiting if the cluster refuses."""
        try:
            return await self._join(self._config, check)
        finally:
            await self._channels.close()

    async def _join(
        self, config: Config, check: Callable[[Config], Iterable[int]]
    ) -> tuple[Config, joining.Joined | None]:
        open_port = partial(self._open_port, self._confirm_method)
        try:
            return await joining.settle(config, self._new_forwarder, check, self._own.incarnation, open_port)
        finally:
            await self._close_port()

    async def _try_seeds(self) -> tuple[Config, joining.Joined | None] | None:
        config = self._config
        others = [seed for seed in config.seeds if seed != config.advertise]
        silences = dict(zip(others, await asyncio.gather(*map(self._why_silent, others)), strict=True))
        members = [seed for seed, why in silences.items() if not why]
        if not members:
            if self._may_bootstrap:
                self._open_port(self._init_method)
            details = "; ".join(f"{seed}: {why}" for seed, why in silences.items()) or "it is the only one"
            advice = _ADVICE if self._may_bootstrap else ""
            if config.advertise not in config.seeds and not config.join:
                advice = (
                    f". To bootstrap one, `seeds` must name this node as it advertises: {config.advertise}"
                )
            self._report(f"no seed serves the cluster ({details}){advice}")
            return None
        await self._close_port()  # clients would otherwise prefer it to the members
        refusals = []
        for seed in () if self._bootstrapped.done() else members:
            try:
                return await self._join(replace(config, join=seed), lambda _: ())
            except joining.JoinRefusedError as refusal:
                refusals.append(str(refusal))
                self._report(refusals[0])
        return None

    async def _why_silent(self, seed: str) -> str:
        """Returns why a seed does not answer as a cluster member, or '' if it does, even with a refusal."""
        try:
            await self._channels.ask(seed, pb.GetMapRequest(), ANSWER_S, metadata=())
        except HoldfastError as exc:
            if exc.field == "seeds":
                return "waits too"
            if exc.reason in SILENCE:
                return await self._channels.diagnose(seed) or "does not answer"
        return ""

    def _report(self, why: str) -> None:
        if why != self._why:
            log.warning("node.waiting: %s", why)
        self._why = why
        self._reporter.report(Stage.EMPTY, f"waiting to join a cluster: {why}")

    def _open_port(self, method: Method) -> None:
        if self._server is None:
            self._method = method
            self._config.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)  # for admin.sock
            self._server = Server(self._port_config, self, self._tls)
            self._server.open(self, self, None, None)

    async def _close_port(self) -> None:
        server, self._server = self._server, None
        if server is not None:
            await server.close()
            await asyncio.gather(*self._tasks, return_exceptions=True)

    # ---- the port ----

    def caller(self, credentials: Credentials) -> Caller:
        """Identifies the caller by its certificate alone.

        There are no tokens yet, and a node may not call on behalf of a user.
        """
        return Caller(
            self._authorizer, credentials._replace(node_secret=None, authorization=None), lambda _: False
        )

    def find(self, path: bytes) -> Method:
        if path == self._method.path.encode():
            return self._method
        return Method(path[:200].decode(errors="replace"), None, None, takes_stream=True, gives_stream=True)

    def status_of(self, exc: HoldfastError, code: Code | None = None) -> StatusError:
        return errors.status_of(exc, code)

    def start(self, method: Method, data: bytes, call: Call) -> None:
        if method.serve is None:
            call.finish(errors.status_of(self._no_data()))
            return
        self._tasks.add(task := asyncio.create_task(self._answer(method, data, call)))
        task.add_done_callback(self._tasks.discard)
        call.on_end(task.cancel)

    async def _answer(self, method: Method, data: bytes, call: Call) -> None:
        try:
            answer = await method.serve(convert.parsed(method.request, data), call)
            call.finish(answer.SerializeToString())
        except HoldfastError as exc:
            call.finish(errors.status_of(exc))

    async def _confirm(self, request: Any, _call: Call) -> pb.JoinClusterResponse:
        """Confirms to the placement leader that this is the node that asked to join, or raises."""
        if request.address or request.incarnation != self._own.incarnation:
            raise self._no_data()
        return pb.JoinClusterResponse()

    def _no_data(self) -> HoldfastError:
        message = f"{self._config.advertise} has no data: it waits for its cluster, or for `cluster init`"
        return error(Reason.STOPPED, message, field="seeds")

    async def _init(self, request: Any, call: Call) -> pb.InitClusterResponse:
        config, caller = self._config, call.caller
        for file in config.data_dir.glob(f"process-*/{NODE}"):
            if not file.parent.suffix:  # `node reset` adds a suffix
                message = f"the host of {config.advertise} still has a node in {file.parent}"
                raise error(
                    Reason.INVALID, f"{message}: to give up its data, run `holdfast node reset` on it"
                )
        has_permissions = config.tls_mode == "require"
        _check_can_protect(config, has_permissions=has_permissions, restore=request.restore)
        if not request.dry_run:
            if self._tls is not None and (
                caller.claim.name not in (BOOTSTRAP_USER, LOCAL) or caller.claim.device
            ):
                message = (
                    f"only the user {BOOTSTRAP_USER} may bootstrap a cluster, with its certificate or through"
                    " admin.sock"
                )
                raise error(Reason.PERMISSION_DENIED, message)
            if config.advertise != config.seeds[0]:
                raise error(
                    Reason.INVALID, f"only the first seed bootstraps the cluster: ask {config.seeds[0]}"
                )
            await asyncio.gather(*(self._check_empty(seed, request.restore) for seed in config.seeds))
        if self._bootstrapped.done() or self._server is None:
            raise error(Reason.CONDITION_FAILED, f"cluster {config.cluster_id!r} exists already")
        if not request.dry_run:
            log.info("node.founding cluster=%s restore=%s", config.cluster_id, request.restore)
            first_node = replace(_as_first_node(config), init=True)
            self._bootstrapped.set_result(
                replace(first_node, restore=request.restore, bootstraps_with_access_control=has_permissions)
            )
        return self._own

    async def _check_empty(self, seed: str, restore: bool) -> None:
        """Checks that a seed is empty and configured like this node, and raises HoldfastError if not.

        This node's own address is checked too, because two hosts may have been given the same files.
        """
        request = pb.InitClusterRequest(dry_run=True, restore=restore)
        try:
            response = await self._channels.ask(seed, request, ANSWER_S, metadata=())
        except HoldfastError as exc:
            if exc.reason in SILENCE:
                why = await self._channels.diagnose(seed) or exc.message
                raise error(Reason.STOPPED, f"{self._config.advertise} cannot reach {seed}: {why}") from None
            if exc.reason is Reason.INVALID:  # passed on, or the CLI would retry the error below
                raise
            raise error(Reason.CONDITION_FAILED, f"{seed} is not empty: {exc.message}") from None
        own = self._own
        if (response.cluster_id, list(response.seeds), response.address) != (
            own.cluster_id,
            list(own.seeds),
            seed,
        ):
            raise error(
                Reason.INVALID,
                f"{seed} advertises {response.address} in cluster {response.cluster_id!r} with the seeds"
                f" {','.join(response.seeds)}, but this node expects it in {own.cluster_id!r} with"
                f" {','.join(own.seeds)}: install each host's own file, with `node install --replace`",
            )
        if seed == own.address and response.incarnation != own.incarnation:
            raise error(Reason.INVALID, f"two processes advertise {seed}: give each host its own file")
