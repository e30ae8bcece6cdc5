"""The service: `python -m examples.settings_service.service PORT DATABASE_URL [ENDPOINTS]`.

    GET /devices/17                  the device with its settings
    PUT /devices/17/settings/mode    the body becomes the value
    PUT /devices/17/status           the device reports JSON; with ?wait, the answer follows the row's commit
    GET /devices/17/status           its last report
    GET /queries                     how often the database was read

With ENDPOINTS it uses Holdfast. All that this changes is in `CachedDevices` and `StatusesBehind`.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import sys
from typing import Any

import holdfast
import sqlalchemy as sql
from holdfast.patterns import Cached, PatternError
from sqlalchemy.dialects import postgresql
from tornado import web

TABLES = sql.MetaData()
DEVICES = sql.Table(
    "devices", TABLES, sql.Column("id", sql.Integer, primary_key=True), sql.Column("name", sql.Text)
)
SETTINGS = sql.Table(
    "settings",
    TABLES,
    sql.Column("device", sql.ForeignKey("devices.id"), primary_key=True),
    sql.Column("name", sql.Text, primary_key=True),
    sql.Column("value", sql.Text),
)
STATUSES = sql.Table(
    "statuses",
    TABLES,
    sql.Column("device", sql.Integer, primary_key=True),
    sql.Column("battery", sql.Integer),
    sql.Column("uptime", sql.Integer),
)
_OUTAGES = (PatternError, holdfast.HoldfastError, sql.exc.DBAPIError)
_READ = (
    sql.select(DEVICES.c.name, SETTINGS.c.name, SETTINGS.c.value)
    .join(SETTINGS)
    .where(DEVICES.c.id == sql.bindparam("id"))
)


class Devices:
    """Reads and writes device settings directly in the database."""

    def __init__(self, url: str) -> None:
        self.engine = sql.create_engine(url, pool_size=10)
        self.queries = 0

    def select(self, device: int) -> dict[str, Any] | None:
        self.queries += 1
        with self.engine.connect() as connection:
            rows = connection.execute(_READ, {"id": device}).all()
        return {"name": rows[0][0], "settings": {name: value for _, name, value in rows}} if rows else None

    def update(self, device: int, name: str, value: str) -> bool:
        change = SETTINGS.update().where(SETTINGS.c.device == device, SETTINGS.c.name == name)
        with self.engine.begin() as connection:
            return connection.execute(change.values(value=value)).rowcount > 0

    async def get(self, device: int) -> dict[str, Any] | None:
        return await asyncio.to_thread(self.select, device)

    async def set(self, device: int, name: str, value: str) -> bool:
        return await asyncio.to_thread(self.update, device, name, value)


class CachedDevices(Devices):
    """Caches device settings in memory.

    This process sees a write immediately, and others see it within a second.
    """

    def __init__(self, url: str, client: holdfast.Client) -> None:
        super().__init__(url)
        self.cache = Cached(
            client, prefix="device/", load=self.select, ttl=300, stale_for=3600, bound_ms=1000
        )

    async def get(self, device: int) -> dict[str, Any] | None:
        return await self.cache.get(device)

    async def set(self, device: int, name: str, value: str) -> bool:
        async with self.cache.writing(device):
            return await super().set(device, name, value)


class Statuses:
    """Commits each status report to the database before responding, and fails while it is down."""

    def __init__(self, engine: sql.Engine) -> None:
        self.engine = engine

    def select(self, device: int) -> dict[str, Any] | None:
        query = sql.select(STATUSES.c.battery, STATUSES.c.uptime).where(STATUSES.c.device == device)
        with self.engine.connect() as connection:
            row = connection.execute(query).first()
        return row._asdict() if row else None

    def upsert(self, device: int, status: dict[str, Any]) -> None:
        row = {"battery": status.get("battery"), "uptime": status.get("uptime")}
        insert = postgresql.insert(STATUSES).values(device=device, **row)
        with self.engine.begin() as connection:
            connection.execute(insert.on_conflict_do_update(index_elements=["device"], set_=row))

    async def get(self, device: int) -> dict[str, Any] | None:
        return await asyncio.to_thread(self.select, device)

    async def set(self, device: int, status: dict[str, Any], *, wait: bool) -> None:  # noqa: ARG002 - always
        await asyncio.to_thread(self.upsert, device, status)


class StatusesBehind(Statuses):
    """Stores status reports in the cluster. A write-behind job for `status/` writes the rows."""

    def __init__(self, engine: sql.Engine, client: holdfast.Client) -> None:
        super().__init__(engine)
        self.cache = Cached(client, prefix="status/", load=self.select, ttl=300, write_behind=True)

    async def get(self, device: int) -> dict[str, Any] | None:
        return await self.cache.get(device)

    async def set(self, device: int, status: dict[str, Any], *, wait: bool) -> None:
        await self.cache.set(device, status, wait=wait)


class Answering(web.RequestHandler):
    """A base handler that responds with 503 in an outage, without logging a traceback each time."""

    def write_error(self, status_code: int, **details: Any) -> None:
        self.set_status(503 if isinstance(details["exc_info"][1], _OUTAGES) else status_code)

    def log_exception(self, kind: Any, error: BaseException | None, trace: Any) -> None:
        if not isinstance(error, _OUTAGES):
            super().log_exception(kind, error, trace)


class StatusHandler(Answering):
    """Reads and accepts the status reports of devices."""

    def initialize(self, statuses: Statuses) -> None:
        self.statuses = statuses

    async def get(self, device: str) -> None:
        status = await self.statuses.get(int(device))
        if status is None:
            raise web.HTTPError(404)
        self.write(status)

    async def put(self, device: str) -> None:
        try:
            status = dict(json.loads(self.request.body))
        except TypeError, ValueError:
            raise web.HTTPError(400) from None
        await self.statuses.set(int(device), status, wait="wait" in self.request.query_arguments)


class Handler(Answering):
    """Reads and updates the settings of devices, and reports the number of database queries."""

    def initialize(self, devices: Devices) -> None:
        self.devices = devices

    async def get(self, device: str = "", _: str = "") -> None:
        body = await self.devices.get(int(device)) if device else {"queries": self.devices.queries}
        if body is None:
            raise web.HTTPError(404)
        self.write(body)

    async def put(self, device: str = "", name: str = "") -> None:
        if not (name and await self.devices.set(int(device), name, self.decode_argument(self.request.body))):
            raise web.HTTPError(404)


async def serve(port: str, url: str, endpoints: str = "") -> None:
    async with contextlib.AsyncExitStack() as stack:
        devices = Devices(url)
        statuses = Statuses(devices.engine)
        if endpoints:
            connecting = holdfast.connect(endpoints, near_cache=holdfast.NearCache(prefixes=["device/"]))
            client = await stack.enter_async_context(connecting)
            devices, statuses = CachedDevices(url, client), StatusesBehind(devices.engine, client)
        paths = (r"/devices/([0-9]{1,9})(?:/settings/(\w+))?", "/queries")
        routes = [(path, Handler, {"devices": devices}) for path in paths]
        routes.append((r"/devices/([0-9]{1,9})/status", StatusHandler, {"statuses": statuses}))
        web.Application(routes, log_function=lambda _: None).listen(int(port), "127.0.0.1")
        print("ready", flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(serve(*sys.argv[1:]))
