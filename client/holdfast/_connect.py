"""Connects to a cluster: `holdfast.connect`.

Invariant: if connecting fails or is cancelled, everything that was opened is closed.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterable, Iterator
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Final, NamedTuple, NoReturn, Protocol

from holdfast._near.session import NearSession, checked_prefixes
from holdfast._process import fork_locks
from holdfast._process.not_waiting import waits_by_default
from holdfast._session.session import Session
from holdfast._shared.network.api_token import ApiToken
from holdfast._shared.network.channels import SESSION_TIMEOUTS, Channels
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.endpoints import find_credentials, find_token, parse_endpoints
from holdfast._shared.network.settings import Tls
from holdfast._shared.protocol.argument_types import invalid, text, wrong_type
from holdfast._shared.protocol.arguments import checked_namespace, checked_timeout
from holdfast._watch_streams import WatchSubscriptions
from holdfast.client import Client, checked_default_level, merge_token
from holdfast.errors import InvalidTypeError, Reason
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.token import Token
from holdfast.types import Level, NearCache

VARIABLE: Final = "HOLDFAST_ENDPOINTS"
DEFAULT_ENDPOINT: Final = "127.0.0.1:7400"

_AWAITED: Final = (
    "connect() returns a client when awaited: `async with connect(...) as client` or `await connect(...)`"
)
_NO: Final = ("0", "false", "no", "off")


class _Closable(Protocol):
    async def aclose(self) -> None: ...


class Connecting[Connected: _Closable]:
    """A pending connection. Await it to get the client, or use it in an `async with` statement."""

    def __init__(self, make: Awaitable[Connected], module: str = "holdfast") -> None:
        self._make, self._module = make, module
        self._client: Connected | None = None

    def __await__(self) -> Generator[object, None, Connected]:
        return self._make.__await__()

    async def __aenter__(self) -> Connected:
        self._client = await self._make
        return self._client

    async def __aexit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._client is not None:
            await self._client.aclose()

    # ---- common mistakes ----

    if not TYPE_CHECKING:  # hidden, so that type checkers report these uses as mistakes

        def __enter__(self) -> NoReturn:
            if isinstance(self._make, Coroutine):
                self._make.close()  # otherwise Python also warns that it was never awaited
            module = self._module
            message = f"write `async with {module}.connect(...)`, or `with {module}.connect_blocking(...)`"
            raise InvalidTypeError(Reason.INVALID, message)

        def __exit__(self, *_: object) -> None:
            """Does nothing. It exists only because `with` looks it up before calling `__enter__`."""

        def __getattr__(self, name: str) -> NoReturn:
            # Called only for missing attributes. hasattr() and copy expect an AttributeError.
            message = f"{_AWAITED}; only the client has {name!r}"
            raise AttributeError(message, name=name, obj=self)


def connect(
    endpoints: str | Iterable[str] | None = None,
    *,
    namespace: str = DEFAULT_NAMESPACE,
    level: Level = Level.LINEARIZABLE,
    timeout_s: float = 5.0,
    session: bytes | None = None,
    name: str = "",
    tls: Tls | bool | None = None,
    api_token: str | os.PathLike[str] | None = None,
    direct: bool | None = None,
    near_cache: NearCache | None = None,
    wait: bool | None = None,
) -> Connecting[Client]:
    """Connects to a cluster and returns a `Client`.

    ```python
    async with holdfast.connect("10.0.0.1:7400,10.0.0.2:7400") as client:
        await client.put("greeting", "hello")
    ```

    Without `async with`, write `client = await holdfast.connect(...)` and close the client with `aclose`.

    Args:
        endpoints: The `HOST:PORT` of one or more nodes, as a list or separated by commas or white space. One
            reachable node is enough, because the client discovers the others. Defaults to the environment
            variable `HOLDFAST_ENDPOINTS`, or else `127.0.0.1:7400`.
        namespace: The namespace for all operations of this client.
        level: The default consistency level of reads. It cannot be `BOUNDED`.
        timeout_s: The timeout for connecting and the default timeout of operations, at most 600 seconds.
        session: The `token` of another client. Reads at level `SESSION` then also see everything that the
            other client had seen.
        name: A name that identifies this client in the nodes' logs.
        tls: The certificate files, True for TLS with the system's CAs and no client certificate, or False for
            no TLS. Defaults to `HOLDFAST_TLS_CA`, `HOLDFAST_TLS_CERT`, `HOLDFAST_TLS_KEY` and
            `HOLDFAST_TLS_SERVER_NAME`. Without these variables, TLS is used only if an endpoint starts with
            `https://`.
        api_token: A user's API token, or the `Path` of a token file, which may be replaced at any time. The
            token is sent only over TLS. Defaults to `HOLDFAST_TOKEN` or `HOLDFAST_TOKEN_FILE`. Without a
            token, the client authenticates as the user named in its certificate.
        direct: Whether to switch from gRPC to the faster direct path when a node offers it. Defaults to True
            unless `HOLDFAST_DIRECT` is false.
        near_cache: Enables a `NearCache`, which serves reads with `bound_ms` from this process's memory.
        wait: Whether to wait until a node has responded. If False, the client connects in the background, and
            its calls wait for the connection within their own timeout and raise any connection errors.
            Defaults to True, except inside a function that supplies the client to a pattern such as
            `@cached`.

    Raises:
        DeadlineError: No node responded in time. The message includes the last connection failure.
        InvalidError: An argument is invalid.
        UnauthenticatedError: The cluster has access control enabled and does not know this client.
        TlsError: A TLS file cannot be used, or the handshake failed. The message names the cause.
        RefusedError: `session` is not a token or belongs to another cluster (reason `BAD_TOKEN`).
    """

    async def make() -> Client:
        settings = check_settings(
            endpoints, namespace, level, timeout_s, session, name, tls, api_token, direct, near_cache
        )
        return await open_client(settings, wait=resolve_wait(wait, by_default))

    by_default = waits_by_default.get()  # read now, because the result may be awaited elsewhere
    make.__qualname__ = "holdfast.connect"  # for "... was never awaited"
    return Connecting(make())


class Settings(NamedTuple):
    """The validated arguments of `connect`, with defaults from the environment. Clients can share them."""

    addresses: tuple[str, ...]
    source: str
    namespace: str
    level: Level
    timeout_s: float
    token: bytes | None
    name: str
    credentials: Callable[[], Credentials] | None
    api_token: ApiToken
    direct: bool
    near_cache: NearCache | None


def check_settings(
    endpoints: str | Iterable[str] | None,
    namespace: str,
    level: Level,
    timeout_s: float,
    token: bytes | None,
    name: str,
    tls: Tls | bool | None,
    api_token: str | os.PathLike[str] | None,
    direct: bool | None,
    near_cache: NearCache | None,
) -> Settings:
    """Validates the arguments of `connect` and fills in defaults, without an event loop or a thread."""
    endpoints = list(endpoints) if isinstance(endpoints, Iterator) else endpoints
    addresses, source = find_endpoints(endpoints)
    with fork_locks.new_lock():
        credentials = find_credentials(tls, endpoints or os.environ.get(VARIABLE, ""))
    if near_cache is not None:
        prefixes = checked_prefixes(near_cache)
        near_cache = near_cache._replace(prefixes=prefixes)  # they may have been an iterator
    if token is not None:
        merge_token(Token(), token)
    return Settings(
        addresses,
        source,
        checked_namespace(namespace),
        checked_default_level(level),
        checked_timeout(timeout_s),
        token,
        text(name, "name"),
        credentials,
        find_token(api_token, has_tls=credentials is not None),
        _may_go_direct(direct),
        near_cache,
    )


async def open_client(settings: Settings, *, wait: bool) -> Client:
    """Opens a client with a new session on the running loop. With `wait`, it waits for a node to respond."""
    name, namespace = settings.name, settings.namespace
    channels = Channels(
        settings.credentials, settings.api_token, direct=settings.direct, timeouts=SESSION_TIMEOUTS
    )
    near = (
        None if settings.near_cache is None else NearSession(name, channels, namespace, settings.near_cache)
    )
    session = near or Session(name, channels=channels)
    try:
        watches = WatchSubscriptions(session)
        client = Client(
            session, watches, namespace=namespace, level=settings.level, timeout_s=settings.timeout_s
        )
        if near:
            client._near_hit, client._near_prefixes = near.entries.hit, near.prefixes
            client._near_devices = partial(_near_devices, near)
        if settings.token is not None:
            client.merge_token(settings.token)
        session.start(settings.addresses, settings.source)
        if wait:
            await session.wait_for_cluster(client.timeout_s)
    except BaseException:
        await session.close()
        raise
    return client


def resolve_wait(given: bool | None, by_default: bool) -> bool:
    """Validates the `wait` argument and applies its default."""
    if given is not None and not isinstance(given, bool):
        raise wrong_type("wait", "True or False", given)
    return by_default if given is None else given


def _may_go_direct(given: bool | None) -> bool:
    if isinstance(given, bool):
        return given
    if given is not None:
        raise wrong_type("direct", "True or False", given)
    word = os.environ.get("HOLDFAST_DIRECT", "").strip().lower()
    if word not in {"", "1", "true", "yes", "on", *_NO}:
        raise invalid("HOLDFAST_DIRECT", f"must be true or false, not {word!r}")
    return word not in _NO


def find_endpoints(given: str | Iterable[str] | None) -> tuple[tuple[str, ...], str]:
    """Returns the addresses to connect to, and a description of their source unless the caller gave them."""
    if given is not None:
        return parse_endpoints(given), ""
    variable = os.environ.get(VARIABLE)
    if variable:
        return parse_endpoints(variable, VARIABLE), f"from {VARIABLE}"
    return (DEFAULT_ENDPOINT,), f"the default: pass endpoints or set {VARIABLE}"


def _near_devices(session: NearSession) -> object:
    from holdfast._near.devices import NearDevices  # most programs never load the code for devices

    return NearDevices(session)
