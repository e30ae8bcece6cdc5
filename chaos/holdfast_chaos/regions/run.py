"""Runs a region failover and failback as an operator would, printing each step and command.

The steps follow docs/operations/regions.md:

two regions -> a mirror -> load -> the first region is lost -> promote -> users change over
-> the first region returns -> reverse -> planned promotion -> users change back
"""

from __future__ import annotations

import asyncio
import gc
import json
import random
import shlex
import shutil
import textwrap
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple

import holdfast
from holdfast import HoldfastError

from holdfast_chaos.cluster.holdfast_cli import CommandFailedError, CommandRefusedError, checked_cli
from holdfast_chaos.cluster.node_process import NodeEndedError, eventually
from holdfast_chaos.regions import books
from holdfast_chaos.regions.judge import Observed, percentile
from holdfast_chaos.regions.region import HOSTS, Distance, Region, distance
from holdfast_chaos.regions.users import DEVICES, Users
from holdfast_chaos.verdict import STUCK_S
from holdfast_chaos.workloads.tasks import cancel, now_ms

NAMESPACE: Final = "shop"
WARM_UP_SHARE: Final = 0.2


class Options(NamedTuple):
    """The options of a failover run.

    `seconds` is the length of the lag measurement, and `wipe` makes the lost region lose its disks too.
    """

    seconds: float
    rate: float
    delay_ms: float
    nodes: int
    wipe: bool


async def run(options: Options, folder: Path, say: Callable[[str], None]) -> Observed:
    """Performs a failover and a failback, and returns the observations.

    The files of both regions stay in `folder`.
    """
    seen = Observed()
    folder.mkdir(parents=True)  # noqa: ASYNC240 - nothing runs yet
    async with AsyncExitStack() as stack:
        between = stack.enter_context(distance(folder, options.delay_ms / 1000))
        eu, us = [
            await stack.enter_async_context(Region(name, folder, between.network, host, options.nodes))
            for name, host in zip(("eu", "us"), HOSTS, strict=True)
        ]
        try:
            await _Operator(options, folder, between, eu, us, stack, seen, say).perform()
        except (HoldfastError, CommandFailedError, NodeEndedError, TimeoutError) as error:
            seen.failures.append(f"{type(error).__name__}: {error}")
    return seen


def _clock(at_ms: float) -> str:
    return datetime.fromtimestamp(at_ms / 1000, UTC).time().isoformat("milliseconds")


class _Operator:
    def __init__(
        self,
        options: Options,
        folder: Path,
        between: Distance,
        eu: Region,
        us: Region,
        stack: AsyncExitStack,
        seen: Observed,
        say: Callable[[str], None],
    ) -> None:
        self._options, self._folder, self._between, self._eu, self._us = options, folder, between, eu, us
        self._stack, self._seen, self._say = stack, seen, say
        self._users = Users(seen, random.Random(1), options.rate)
        self._named, self._database = {"eu": eu, "us": us}, folder / "books.db"
        self._books = books.Books(
            self._database, self._command_in, lambda name: self._named[name].connect(books.NAMESPACE), seen
        )

    async def perform(self) -> None:
        self._stack.push_async_callback(self._users.abandon)
        await self._set_up()
        in_us = await self._client(self._us)
        await self._load_and_lose_eu(in_us)
        await self._promote(in_us)
        await self._bring_back_eu()
        await self._change_back(in_us)
        self._say(f"== {books.NAMESPACE} goes back too. The handover is refused while a job is behind.")
        if not self._options.wipe:
            await self._books.delete_old_jobs()
        await self._books.go_back()

    async def _client(self, region: Region) -> holdfast.Client:
        return await self._stack.enter_async_context(await region.connect(NAMESPACE))

    async def _command(self, region: Region, text: str, *, is_shown: bool = True) -> str:
        """Runs a command that must succeed, and returns its standard output.

        A refused command, such as one that ran out of time, gets a second and longer attempt. If that
        succeeds, the run is slow.
        """
        with suppress(CommandRefusedError):
            return await self._command_once(region, text, is_shown=is_shown)
        output = await self._command_once(region, f"{text} --timeout {STUCK_S:g}s", is_shown=is_shown)
        self._seen.late_commands.append(text)
        return output

    async def _command_once(self, region: Region, text: str, *, is_shown: bool = True) -> str:
        """Runs a command on the host of a region; returns its standard output."""
        words = ["--context", region.name, *shlex.split(text)]
        if is_shown:
            self._say(f"$ holdfast {shlex.join(words)}")
        environment = {"HOLDFAST_CONFIG": str(self._folder / "contexts.toml")}
        ended = await checked_cli(
            *words, namespace=region.namespace, environment=environment, cwd=self._folder
        )
        if is_shown and (output := (ended.stderr + ended.stdout).rstrip()):
            self._say(textwrap.indent(output, "    "))
        return ended.stdout

    async def _command_in(self, region: str, text: str, fails: bool) -> None:
        command = self._command_once if fails else self._command
        try:
            await command(self._named[region], text)
        except CommandFailedError as error:
            if not fails:
                raise
            self._say(textwrap.indent(str(error), "    "))
        else:
            if fails:
                self._seen.failures.append(f"`holdfast {text}` was not refused")

    async def _set_up(self) -> None:
        eu, us = self._eu, self._us
        self._say(f"== Two regions, eu and us. Each has {len(eu.nodes)} nodes, a worker and a CA of its own.")
        eu.add_worker(us, self._database)
        us.add_worker(eu, self._database)
        await asyncio.gather(eu.start(init=True), us.start(init=True))
        round_trip_ms = await asyncio.to_thread(self._between.round_trip_ms)
        self._seen.counts["round_trip_ms"] = round(round_trip_ms)
        self._say(f"A round trip between them takes {round_trip_ms:.0f} ms.")
        for region in (eu, us):
            flags = [f"--{name.replace('_', '-')}={value}" for name, value in region.access.items()]
            environment = {"HOLDFAST_CONFIG": str(self._folder / "contexts.toml")}
            await checked_cli("context", "add", region.name, *flags, environment=environment)
        self._say(f"\n== us gets a mirror of the namespace {NAMESPACE}.")
        await self._command(eu, f"namespace create {NAMESPACE} --noevict --cut order/50")
        await self._command(us, f"mirror create {NAMESPACE} --from eu")
        self._say(
            f"\n== {books.NAMESPACE} is stored in two tables. One gets ahead of the mirror, one behind it."
        )
        await self._books.set_up()
        await self._books.drift_apart()

    async def _load_and_lose_eu(self, in_us: holdfast.Client) -> None:
        options, seen, users = self._options, self._seen, self._users
        self._say(f"\n== {options.rate:g} writes a second go to eu, and {DEVICES} devices sync there.")
        reading = asyncio.create_task(users.read_mirror(in_us))
        self._stack.push_async_callback(cancel, [reading])
        async with await self._eu.connect(NAMESPACE) as in_eu:
            await users.sync_all(in_eu)
            users.start(in_eu, seen.writes)
            await asyncio.sleep(WARM_UP_SHARE * options.seconds)
            gc.disable()  # the pauses of this process would count as lag
            began_ms = now_ms()
            await asyncio.sleep(options.seconds)
            seen.measured_ms = began_ms, now_ms()
            await self._command(self._us, f"mirror status {NAMESPACE} --max-lag 1m")
            await self._measured_writes_arrive()
            self._eu.halt()
            seen.failed_ms = now_ms()
            self._between.cut_off(self._eu.host)
            self._eu.kill()
            await users.abandon()
        await cancel([reading])
        gc.enable()
        lags = seen.lags_ms()
        times = ", ".join(f"p{percent} {percentile(lags, percent):.0f} ms" for percent in (50, 99))
        self._say(f"A watch in us saw {len(lags)} writes after their acknowledgement in eu: {times}.")
        self._say(f"\n== eu is lost at {_clock(seen.failed_ms)} UTC: it is killed and cut off.")

    async def _measured_writes_arrive(self) -> None:
        """Waits, under load, until the mirror has a write from after the measurement.

        A measured write that has still not arrived by then has an infinite lag.
        """
        seen = self._seen

        def has_later_arrival() -> bool:
            return self._users.newest_arrived_ms > seen.measured_ms[1] + 1000

        await eventually(has_later_arrival, "the mirror has a write from after the measurement")

    async def _promote(self, in_us: holdfast.Client) -> None:
        seen, began_ms = self._seen, now_ms()
        await self._command(self._us, f"mirror promote {NAMESPACE}")
        await in_us.put("promoted", "yes")
        seen.promotion_s = (now_ms() - began_ms) / 1000
        # Repeating the promotion is safe, and gives the same response.
        output = await self._command(self._us, f"mirror promote {NAMESPACE} -o json", is_shown=False)
        seen.complete_until_ms = until_ms = json.loads(output)[0]["complete_until_ms"]
        seen.promoted = await self._users.content(in_us)
        self._say(
            f"us took a write {seen.promotion_s:.1f} s after the command began. It names {_clock(until_ms)},"
            f" {seen.failed_ms - until_ms:.0f} ms before the failure.\n"
            f"Keys that lack a write from before that time: {len(seen.lost(until_ms))};"
            f" from after it: {len(seen.lost())}."
        )
        self._say("\n== The write-behind jobs begin in us. Each finds out which side is newer.")
        await self._books.promote()
        self._say("\n== Writers and devices change over to us. Each device brings its point from eu.")
        self._users.start(in_us, seen.later_writes)

    async def _bring_back_eu(self) -> None:
        eu, wipe = self._eu, self._options.wipe
        self._say(
            f"\n== eu returns with {'empty disks' if wipe else 'its old data'}, and becomes a mirror of us."
        )
        if wipe:
            for node in eu.nodes.values():
                shutil.rmtree(node.spec.data)
        self._between.connect()
        await eu.start(init=wipe)
        await self._command(eu, f"mirror reverse {NAMESPACE} --from us")

    async def _change_back(self, in_us: holdfast.Client) -> None:
        seen, users = self._seen, self._users
        self._say("\n== The way back is planned, so it loses nothing.")
        await users.finish()
        # An old primary refuses reads, so these come before the handover.
        keys_in_us, documents_in_us = await users.content(in_us), await users.documents(in_us)
        await self._command(self._eu, f"mirror promote {NAMESPACE} --planned")
        in_eu = await self._client(self._eu)
        seen.returned = content = await users.content(in_eu)
        differ = seen.compare("keys of eu and us", content, keys_in_us)
        differ += seen.compare("devices of eu and us", await users.documents(in_eu), documents_in_us)
        seen.counts["keys_compared"] = len(content)
        self._say(f"Of {len(content)} keys and devices, {differ} differ between eu and us.")
        await users.sync_all(in_eu)
        wrong, syncs = len(seen.wrong_devices), seen.counts["syncs"]
        self._say(f"Syncs after which a device lacked a change: {wrong} of {syncs}.\n")
