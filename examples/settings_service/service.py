"""The service: `python -m examples.settings_service.service PORT DATABASE_URL [ENDPOINTS]`.

    GET /devices/17                  the device with its settings
    PUT /devices/17/settings/mode    the body becomes the value
    GET /queries                     how often the database was read

With ENDPOINTS it uses Holdfast. All that this changes is in `CachedDevices`.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
from typing import Any

import holdfast
import sqlalchemy as sql
from holdfast.patterns import Cached, PatternError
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
_READ = (
    sql.select(DEVICES.c.name, SETTINGS.c.name, SETTINGS.c.value)
    .join(SETTINGS)
    .where(DEVICES.c.id == sql.bindparam("id"))
)


class Devices:
    """Every request goes to the database."""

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
    """Reads come from memory. Other processes see a write within a second, this one at once."""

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


class Handler(web.RequestHandler):
    """All three routes."""

    def initialize(self, devices: Devices) -> None:
        self.devices = devices

    async def get(self, device: str = "", _: str = "") -> None:
        found = await self.devices.get(int(device)) if device else {"queries": self.devices.queries}
        if found is None:
            raise web.HTTPError(404)
        self.write(found)

    async def put(self, device: str = "", name: str = "") -> None:
        if not (name and await self.devices.set(int(device), name, self.decode_argument(self.request.body))):
            raise web.HTTPError(404)

    def write_error(self, status_code: int, **details: Any) -> None:
        is_outage = isinstance(details["exc_info"][1], PatternError | sql.exc.DBAPIError)
        self.set_status(503 if is_outage else status_code)


async def serve(port: str, url: str, endpoints: str = "") -> None:
    async with contextlib.AsyncExitStack() as stack:
        devices = Devices(url)
        if endpoints:
            connecting = holdfast.connect(endpoints, near_cache=holdfast.NearCache(prefixes=["device/"]))
            devices = CachedDevices(url, await stack.enter_async_context(connecting))
        paths = (r"/devices/([0-9]{1,9})(?:/settings/(\w+))?", "/queries")
        routes = [(path, Handler, {"devices": devices}) for path in paths]
        web.Application(routes, log_function=lambda _: None).listen(int(port), "127.0.0.1")
        print("ready", flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(serve(*sys.argv[1:]))
