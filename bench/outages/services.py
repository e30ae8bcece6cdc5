"""Runs the services under their servers, and records the requests to them."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import sqlalchemy as sql
from holdfast_chaos.cluster.layout import free_ports

from bench.outages.judge import Request
from examples.settings_service.load import arrivals, exchange
from examples.shop.tables import Base, Product
from tests.integration.process_cluster import ROOT, eventually

_GUNICORN = "gunicorn --bind 127.0.0.1:{port} --workers {workers} --threads 8"
SERVERS = {
    "django": f"{_GUNICORN} examples.shop.on_django:app",
    "fastapi": "uvicorn --port {port} --workers {workers} --no-access-log examples.shop.on_fastapi:app",
    "flask": f"{_GUNICORN} --preload examples.shop.on_flask:app",
}
PEERS = {"django": "django-redis", "fastapi": "dogpile.cache", "flask": "dogpile.cache"}
FOLLOW = ("default", "true", "false")  # FOLLOW_TRANSACTIONS of the backend for Django
PRODUCTS = 50  # for each service; they share the table
WRITE_SHARE = 0.05
ANSWER_WITHIN_S = 30
START_WITHIN_S = 120


def fill(url: str) -> None:
    engine = sql.create_engine(url)
    Base.metadata.drop_all(engine)
    Base.metadata.create_all(engine)
    with engine.begin() as connection:
        rows = [{"id": number, "price": 0} for number in range(PRODUCTS * len(SERVERS))]
        connection.execute(sql.insert(Product), rows)
    engine.dispose()


class Service:
    """A web server with its workers.

    Attributes:
        requests: The requests that have ended.
        killed: The time at which each killed worker was killed, by its process id.
    """

    def __init__(self, name: str, workers: int, log: Path, environment: dict[str, str]) -> None:
        self.name, self.requests, self.killed = name, list[Request](), dict[int, float]()
        self._workers, self._log, (self._port,) = workers, log, free_ports(1)
        self._latest_worker = 0
        self._first_product = PRODUCTS * list(SERVERS).index(name)
        command = SERVERS[name].format(port=self._port, workers=workers).split()
        with log.open("wb") as file:
            self.process = subprocess.Popen(
                [sys.executable, "-m", *command],
                cwd=ROOT,
                env={**os.environ, **environment},
                stdout=file,
                stderr=file,
                start_new_session=True,
            )

    def wait_ready(self) -> None:
        """Waits until each worker has answered, and one of them from the cache."""
        answers: list[Request] = []

        async def ask() -> None:
            reads = [self._ask(self._first_product, None, time.monotonic()) for _ in range(self._workers)]
            answers.extend(each for each in await asyncio.gather(*reads) if each.status == 200)

        def is_ready() -> bool:
            assert self.process.poll() is None, f"{self.name} has ended:\n{self._log.read_text()}"
            asyncio.run(ask())
            has_hit = any(not each.loaded for each in answers)
            return has_hit and len({each.worker for each in answers}) >= self._workers

        eventually(is_ready, f"the workers of {self.name} answer; see {self._log}", START_WITHIN_S)

    def kill_worker(self) -> None:
        """Kills the worker that has answered last. The server replaces it."""
        worker = self._latest_worker
        assert os.getpgid(worker) == self.process.pid, f"process {worker} is no worker of {self.name}"
        self.killed[worker] = time.monotonic()
        os.kill(worker, signal.SIGKILL)

    async def load(self, rate: int, until: asyncio.Future[object]) -> None:
        async def record(product: int, price: int | None, due: float) -> None:
            late_s = time.monotonic() - due
            request = await self._ask(product, price, due)
            if not request.status and any(due < at + 1 and at < request.ended for at in self.killed.values()):
                request = await self._ask(product, price, due)  # its worker has died; a proxy does the same
            self.requests.append(request._replace(sent_late_s=late_s))

        async with asyncio.TaskGroup() as tasks:
            async for number, due, key, is_write in arrivals(PRODUCTS, rate, WRITE_SHARE):
                if until.done():
                    break
                tasks.create_task(record(self._first_product + key, number if is_write else None, due))

    async def _ask(self, product: int, price: int | None, due: float) -> Request:
        """Reads, or writes a price. Each request has its own connection, so that all workers get some."""
        line = f"GET /products/{product}" if price is None else f"PUT /products/{product}/{price}"
        status, body = 0, b""
        with contextlib.suppress(OSError, EOFError):
            async with asyncio.timeout(ANSWER_WITHIN_S):
                connection = await asyncio.open_connection("127.0.0.1", self._port)
                with contextlib.closing(connection[1]):
                    status, body = await exchange(connection, line)
        fields = {"price": price or 0, **(json.loads(body) if status in (200, 202) else {})}
        self._latest_worker = fields.get("worker", self._latest_worker)
        return Request(product, price is not None, due, time.monotonic(), status, **fields)


@contextlib.contextmanager
def running(
    name: str, workers: int, log: Path, database_url: str, cache_url: str, follow: str
) -> Iterator[Service]:
    environment = {
        "DATABASE_URL": database_url,
        "CACHE_URL": cache_url,
        "FOLLOW_TRANSACTIONS": follow,
        "XDG_RUNTIME_DIR": str(log.parent),  # for gunicorn's control socket
        "UVICORN_TIMEOUT_WORKER_HEALTHCHECK": str(START_WITHIN_S),  # or it kills workers that start slowly
    }
    service = Service(name, workers, log, environment)
    try:
        yield service
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(service.process.pid, signal.SIGKILL)
        service.process.wait()
