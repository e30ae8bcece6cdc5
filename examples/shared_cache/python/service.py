"""The settings service in Python. See ../README.md."""

import asyncio
import os

import holdfast
import sqlalchemy as sql
from holdfast.patterns import Cached, InvalidationError
from tornado import web

DATABASE = sql.create_engine("postgresql+psycopg://", pool_size=10)


def select(device: int) -> dict[str, str] | None:
    with DATABASE.connect() as connection:
        row = connection.execute(
            sql.text("SELECT name, mode FROM devices WHERE id = :id"), {"id": device}
        ).first()
    return row._asdict() if row else None


def update(device: int, mode: str) -> None:
    with DATABASE.begin() as connection:
        connection.execute(
            sql.text("UPDATE devices SET mode = :mode WHERE id = :id"), {"id": device, "mode": mode}
        )


class Handler(web.RequestHandler):
    """Reads a device through the cache, and updates its mode."""

    async def get(self, device: str) -> None:
        row = await self.settings["devices"].get(int(device))
        if row is None:
            raise web.HTTPError(404)
        self.write(row)

    async def put(self, device: str) -> None:
        try:
            async with self.settings["devices"].writing(int(device)):
                await asyncio.to_thread(update, int(device), self.request.body.decode())
            self.set_status(204)
        except InvalidationError:
            self.set_status(202)


async def serve() -> None:
    bound_ms = int(os.environ.get("MAX_STALENESS_MS", "0")) or None
    near_cache = holdfast.NearCache(prefixes=["device/"]) if bound_ms else None
    async with holdfast.connect(near_cache=near_cache, wait=False) as client:
        devices = Cached(client, prefix="device/", load=select, ttl=300, bound_ms=bound_ms)
        application = web.Application([(r"/devices/([0-9]{1,9})(?:/mode)?", Handler)], devices=devices)
        application.listen(int(os.environ["PORT"]), "127.0.0.1", backlog=1024)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(serve())
