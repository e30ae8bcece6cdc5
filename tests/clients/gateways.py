"""A gateway in each package, which syncs devices and watches their fleet during a fault."""

from __future__ import annotations

import asyncio
import json
import uuid
from collections import defaultdict

from holdfast_chaos.cluster.node_process import eventually

from tests.clients.driving import PATIENT_MS, Client, Failed
from tests.clients.faults import NAMESPACE, PACE_S, Stage, asked

DEVICES = 8


class Gateway:
    """Each of its devices reports 1, 2, 3 and so on, and its watch must show exactly that."""

    def __init__(self, client: Client) -> None:
        self.problems: list[str] = []
        self.is_over = False
        prefix = f"{uuid.uuid4().hex[:8]}/"
        self.reports = {f"{prefix}{number}": 0 for number in range(DEVICES)}
        self._client, self._watch = client, client.send("fleet_watch", prefix=prefix)

    async def sync_all(self) -> None:
        await eventually(lambda: self._watch.events, "the fleet watch begins")
        await asyncio.gather(*map(self._sync_in_turn, self.reports))

    async def _sync_in_turn(self, device: str) -> None:
        point = ""
        while not self.is_over:
            report = json.dumps({"n": self.reports[device] + 1})
            try:
                point = (await asked(self._client, "device_sync", device=device, since=point, value=report))[
                    "point"
                ]
                self.reports[device] += 1
            except Failed as failure:
                self.problems.append(str(failure))
            await asyncio.sleep(PACE_S)

    def _watched(self) -> dict[str, list[int]]:
        if self._watch.done():
            raise AssertionError(f"the fleet watch has ended: {self._watch.exception()}")
        numbers = defaultdict(list)
        for event in self._watch.events[:]:
            for change in event["changes"]:
                numbers[change["device"]].append(json.loads(change["reported"])["n"])
        return numbers

    async def check(self) -> None:
        def has_all() -> bool:
            watched = self._watched()
            return all(max(watched[device], default=0) >= last for device, last in self.reports.items())

        await eventually(has_all, "the fleet watch shows the last reports")
        watched = self._watched()
        for device, last in self.reports.items():
            if watched[device] != [*range(1, last + 1)]:
                self.problems.append(
                    f"the watch shows {watched[device]} for the reports 1 to {last} of {device}"
                )
        await asked(self._client, "close")


async def run(stage: Stage, fault) -> dict[str, Gateway]:
    """Runs one fault in a namespace that does not evict. The Python SDK takes no part."""
    timeout_ms = None if stage.is_full else PATIENT_MS
    gateways = {
        name: Gateway(await asyncio.to_thread(driver.connect, timeout_ms, namespace=NAMESPACE))
        for name, driver in stage.drivers.items()
        if name != "python"
    }
    async with asyncio.TaskGroup() as callers:
        for gateway in gateways.values():
            callers.create_task(gateway.sync_all())
        await eventually(
            lambda: all(all(each.reports.values()) for each in gateways.values()), "all devices sync"
        )
        await stage.run(fault)
        for gateway in gateways.values():
            gateway.is_over = True
    await asyncio.gather(*(gateway.check() for gateway in gateways.values()))
    return gateways
