"""Runs over the SDK's fake client, for tests of the workloads."""

from __future__ import annotations

import itertools
import random
from pathlib import Path
from typing import Any

from holdfast.testing import FakeClient
from holdfast_chaos.history.record import Event, Header, Record
from holdfast_chaos.history.record_file import RecordFile, load
from holdfast_chaos.plan.generator import Generator
from holdfast_chaos.plan.workload_generators import ACCOUNTS, BALANCE, make_generator
from holdfast_chaos.workloads.client import WorkloadClient
from holdfast_chaos.workloads.client_pool import ClientPool
from holdfast_chaos.workloads.recorder import Recorder

SETTINGS = {"accounts": list(ACCOUNTS), "balance": BALANCE, "demands": {"operations_min": 10}}


class Desk:
    """A record in progress, a fake cluster, and functions that create clients."""

    def __init__(self, folder: Path, workload: str = "register", seed: int = 1) -> None:
        self.path = folder / "record.jsonl"
        header = Header("0", seed, workload, (), 1, "again", settings=SETTINGS)
        self.file = RecordFile(self.path, header)
        self.recorder = Recorder(self.file)
        self.client = FakeClient()
        self.generator: Generator = make_generator(workload, random.Random(seed), 4, 8)
        self._numbers = itertools.count(100)

    async def connect(self, *_: Any, **__: Any) -> FakeClient:
        return self.client

    async def process(self, slot: int = 1, hands: int = 1) -> WorkloadClient:
        process = WorkloadClient(
            slot,
            "nowhere",
            self.recorder,
            self.generator,
            groups_are_fixed=True,
            fresh_number=lambda: next(self._numbers),
            in_flight=hands,
            connect=self.connect,
        )
        await process.open()
        return process

    def client_pool(self, rate: float = 5000) -> ClientPool:
        return ClientPool(
            "nowhere",
            self.recorder,
            self.generator,
            clients=4,
            in_flight=2,
            rate=rate,
            groups_are_fixed=True,
            rng=random.Random(1),
            connect=self.connect,
        )

    def record(self) -> Record:
        self.file.close()
        return load(self.path)

    def events(self) -> list[Event]:
        return list(self.record().events)
