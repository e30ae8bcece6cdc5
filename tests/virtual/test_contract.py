"""The table of promises: each holds at every entrance, at a leader, a follower and a node without a replica.

A test is a row of the table. It knows only the public API, so it holds for any request path inside the node.
Its failure lists the cells that have broken the promise. A row about writes has cells for a put, and for each
kind of device write.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Iterable
from contextlib import nullcontext, suppress
from typing import NamedTuple

import holdfast
import pytest
from holdfast.v1 import access_pb2, devices_pb2, types_pb2
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.access_pb2_grpc import AccessStub
from holdfast_chaos.cluster.links import CLIENTS
from holdfast_node import limits

from tests.virtual.devices import WITH_DEVICE_PORT
from tests.virtual.entrances import (
    DELETE,
    DEVICE_WRITES,
    ENTRANCES,
    EVERY_ENTRANCE,
    FOR_DEVICES,
    IMPORT,
    KEYED,
    LINEARIZABLE,
    NAMESPACE,
    PUT,
    SDK,
    SESSION,
    SESSIONS,
    STREAMS,
    SYNC,
    Attempt,
    Entrance,
    NodeError,
)
from tests.virtual.scenarios import nodes_of, paused, slow_disks, with_cluster
from tests.virtual.stubs import Stubs
from tests.virtual.world import until

pytestmark = pytest.mark.slow

LEADER, FOLLOWER, NO_REPLICA = POSITIONS = "leader", "follower", "no replica"
OK = "ok"
WRITES = PUT, *DEVICE_WRITES
SETTLED_S = 8.0
"""By then every write that a node has started has taken effect, or never will."""

with_four_nodes = with_cluster(4, settings=f'{WITH_DEVICE_PORT}\n[web]\nmode = "on"\n')


class Cell(NamedTuple):
    """An entrance at one position, and a kind of write. Its keys are its own."""

    name: str
    position: str
    entrance: Entrance
    kind: str = PUT

    def key(self, suffix: object = "") -> str:
        return f"{self.name}-{self.position}-{self.kind}-{suffix}".replace(" ", "-")

    def prepare(self, **options) -> Attempt:
        return self.entrance.prepare(self.kind, self.key(), **options)

    def write(self, **options) -> Awaitable:
        return self.entrance.put(self.key(), **options) if self.kind == PUT else self.prepare(**options)()


class Stored(NamedTuple):
    """What a reader sees of a key or a device. value, revision: of the key, or of `desired`."""

    value: str
    reported: str
    revision: int
    version: int


class Table:
    """A namespace of one shard on three of four nodes.

    Attributes:
        group: of the shard.
        nodes: the number of the node at each position.
        third: the number of the other follower.
    """

    def __init__(self, cluster, shard: types_pb2.Shard) -> None:
        self.cluster = cluster
        self.group = shard.group
        leader, self.third, follower = sorted(nodes_of(shard))  # the first two are in the placement group
        (outsider,) = cluster.nodes.keys() - set(nodes_of(shard))
        self.nodes = {LEADER: leader, FOLLOWER: follower, NO_REPLICA: outsider}
        self._stubs = Stubs(cluster.nodes[self.third].spec.address)  # no fault reaches the management network
        cluster.at_end.push_async_callback(self._stubs.channel.close)
        self._given: set[tuple[bytes, int]] = set()

    @classmethod
    async def create(cls, cluster, **settings) -> Table:
        await cluster.create(NAMESPACE, hashed=True, shards=1, eviction="EVICTION_NOEVICT", **settings)
        (shard,) = await cluster.shards(NAMESPACE)
        table = cls(cluster, shard)
        await cluster.lead(table.nodes[LEADER], shard.group)
        for node in cluster.nodes:  # each opens its link to the leader
            await cluster.stubs(node).put("first", "1", namespace=NAMESPACE)
        return table

    def node(self, position: str):
        return self.cluster.nodes[self.nodes[position]]

    async def cells(
        self, names: Iterable[str] = ENTRANCES, positions: Iterable[str] = POSITIONS, api_token: str = ""
    ) -> list[Cell]:
        return [await self._cell(*each, PUT, api_token) for each in itertools.product(names, positions)]

    async def _cell(self, name: str, position: str, kind: str, api_token: str = "") -> Cell:
        entrance = EVERY_ENTRANCE[name](self.node(position).address, api_token)
        self.cluster.at_end.push_async_callback(entrance.aclose)
        await entrance.open()
        return Cell(name, position, entrance, kind)

    async def write_cells(
        self, names: Iterable[str], positions: Iterable[str] = POSITIONS, kinds: Iterable[str] = WRITES
    ) -> list[Cell]:
        """Each cell's key or device exists, so that a delete has an effect too."""
        wanted = itertools.product(names, positions, kinds)
        opening = (self._cell(*each) for each in wanted if each[2] != PUT or "device port" not in each[0])
        cells = await asyncio.gather(*opening)
        await asyncio.gather(*(self.replace(cell, "given") for cell in cells))
        self._given = {(item.key, item.revision) for item in await self._items()}
        return cells

    async def all_cells(self, positions: Iterable[str] = POSITIONS) -> list[Cell]:
        """A put at each entrance, and each kind of device write at each entrance that has it."""
        return await self.cells(positions=positions) + await self.write_cells(
            FOR_DEVICES, positions, DEVICE_WRITES
        )

    async def replace(self, cell: Cell, value: str) -> None:
        """As another client, overwrites the cell's key, or deletes its device and creates it again."""
        if cell.kind == PUT:
            await self._stubs.put(cell.key(), value, namespace=NAMESPACE)
            return
        device = {"namespace": NAMESPACE, "device": cell.key()}
        if value != "given":
            await self._stubs.devices.Delete(devices_pb2.DevicesDeleteRequest(**device))
        await self._stubs.devices.Update(
            devices_pb2.DevicesUpdateRequest(**device, desired=f'{{"mode":"{value}"}}')
        )

    async def overwrite(self, cell: Cell) -> None:
        """As another client, changes all that the cell's write may set."""
        if cell.kind == PUT:
            await self._stubs.put(cell.key(), "newer", namespace=NAMESPACE)
            return
        mode = '{"mode":"newer"}'
        request = devices_pb2.DevicesUpdateRequest(
            namespace=NAMESPACE, device=cell.key(), desired=mode, reported=mode
        )
        await self._stubs.devices.Update(request)

    async def stored(self, cell: Cell) -> Stored:
        if cell.kind == PUT:
            item = (await self._stubs.get(cell.key(), namespace=NAMESPACE)).item
            return Stored(item.value.decode(), "", item.revision, 0)
        request = devices_pb2.DevicesGetRequest(namespace=NAMESPACE, device=cell.key())
        document = (await self._stubs.devices.Get(request)).document
        return Stored(
            document.desired.json, document.reported.json, document.desired.revision, document.version
        )

    async def _items(self) -> list[pb.KeyValue]:
        request = pb.ScanRequest(namespace=NAMESPACE, scan={"limit": 1000})
        return list((await self._stubs.cache.Scan(request)).page.items)

    async def check_nothing_is_stored(self, cells: list[Cell]) -> None:
        """Looks for changes to the keys of these cells, once nothing is under way any more."""
        await asyncio.sleep(SETTLED_S)
        changed = self._given ^ {(item.key, item.revision) for item in await self._items()}

        async def count(cell: Cell) -> int:
            return sum(key.decode().startswith(cell.key()) for key, _ in changed)

        await check(cells, count, 0)

    def delay_replication(self, seconds: float) -> None:
        """The follower learns of each write this much later than the other replicas."""
        self.cluster.links(self.nodes[LEADER], self.nodes[FOLLOWER]).change(delay_s=seconds)


async def outcome_of(call: Awaitable) -> str:
    try:
        await call
    except NodeError as failure:
        return str(failure)
    except holdfast.HoldfastError as failure:
        return f"{failure.reason.name} {failure.outcome.name.lower()}"
    return OK


async def check(cells: list[Cell], observe: Callable[[Cell], Awaitable[object]], expected: object) -> None:
    """Observes all cells at the same time."""
    observed = await asyncio.gather(*map(observe, cells))
    broken = {
        (cell.name, cell.position, cell.kind): found
        for cell, found in zip(cells, observed, strict=True)
        if found != expected
    }
    assert not broken, f"expected {expected!r}, but:\n" + "\n".join(map(str, broken.items()))


def put(key: str, value: str = "1") -> dict:
    return {"key": key.encode(), "put": {"value": value.encode()}}


def get(key: str, level: int = LINEARIZABLE) -> dict:
    return {"key": key.encode(), "get": {"level": level}}


# ---- reads see writes ----


@with_four_nodes
async def test_a_read_sees_acknowledged_writes(cluster):
    table = await Table.create(cluster)
    (writer,) = await table.cells(["unary"], [LEADER])
    (device_writer,) = await table.cells(["device"], [LEADER])
    cells = await table.cells()
    table.delay_replication(0.05)

    async def observe(cell: Cell) -> list[str | None]:
        other = (device_writer if cell.name == "device" else writer).entrance
        token = await other.put(cell.key(), "a")
        values = [await cell.entrance.get(cell.key(), level=SESSION, token=token)]
        await other.put(cell.key(), "b")
        values.append(await cell.entrance.get(cell.key()))
        await other.put(cell.key(), "c")
        values.append(await cell.entrance.get(cell.key(), level=SESSION))  # without a token
        token = await cell.entrance.put(cell.key(), "d")
        return [*values, await cell.entrance.get(cell.key(), level=SESSION, token=token)]

    await check(cells, observe, ["a", "b", "c", "d"])


@pytest.mark.parametrize("level", [LINEARIZABLE, SESSION], ids=["linearizable", "session"])
@with_four_nodes
async def test_a_read_sees_the_earlier_writes_of_its_frame(cluster, level):
    """The token of the frame is older than its writes."""
    table = await Table.create(cluster)
    cells = await table.cells(STREAMS)
    table.delay_replication(0.05)

    async def observe(cell: Cell) -> list[object]:
        key, ask = cell.key(), cell.entrance.ask
        token = await cell.entrance.put(key, "old")
        _, read = await ask(put(key, "put"), get(key, level), token=token)
        _, of_transaction = await ask({"txn": {"then": [put(key, "txn")]}}, get(key, level), token=token)
        scan = {"scan": {"range": {"prefix": key.encode(), "places": {}}, "level": level}}
        _, page = await ask(put(key, "scanned"), scan, token=token)
        delete = {"delete": {"range": {"prefix": key.encode(), "places": {}}, "paged": True}}
        _, deleted = await ask(delete, get(key, level), token=token)
        return [read.value, of_transaction.value, [item.value for item in page.page.items], deleted.revision]

    await check(cells, observe, [b"put", b"txn", [b"scanned"], 0])


@with_four_nodes
async def test_a_read_sees_the_earlier_writes_of_its_bare_stream(cluster):
    table = await Table.create(cluster)
    cells = await table.cells(["bare stream"])
    table.delay_replication(0.05)

    async def observe(cell: Cell) -> list[str | None]:
        key, stream = cell.key(), cell.entrance
        token = await stream.put(key, "old")
        _, pipelined = await asyncio.gather(stream.put(key, "a"), stream.get(key, level=SESSION, token=token))
        await stream.put(key, "b")
        return [pipelined, await stream.get(key, level=SESSION, token=token)]

    await check(cells, observe, ["a", "b"])


# ---- abandoned requests ----


async def sent(calls: Iterable[Awaitable]) -> list[asyncio.Task]:
    """Starts the calls, and waits until their requests have arrived."""
    tasks = [asyncio.ensure_future(outcome_of(call)) for call in calls]
    await asyncio.sleep(0.08)
    return tasks


async def give_up(tasks: list[asyncio.Task]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    await asyncio.sleep(0.05)


def frozen(table: Table, position: str):
    """A leader freezes with its followers, because it would otherwise wake up as a follower."""
    if position == LEADER:
        return paused(table.node(LEADER), table.node(FOLLOWER), table.cluster.nodes[table.third])
    return paused(table.node(position))


@pytest.mark.parametrize("position", POSITIONS)
@with_four_nodes
async def test_a_write_that_has_timed_out_during_a_freeze_does_not_start(cluster, position):
    """Its caller stays connected, as behind a proxy, and is told that the write had no effect."""
    table = await Table.create(cluster)
    cells = await table.all_cells([position])

    with frozen(table, position):
        tasks = await sent(cell.write(timeout_s=1) for cell in cells)
        await asyncio.sleep(1.5)

    await check(cells, dict(zip(cells, tasks, strict=True)).get, "STOPPED refused")
    await table.check_nothing_is_stored(cells)
    await check(cells, lambda cell: outcome_of(cell.write(timeout_s=1)), OK)


@pytest.mark.parametrize("position", POSITIONS)
@pytest.mark.parametrize(("writes", "size"), [(1, 1), (50, 4000)], ids=["alone", "in a backlog"])
@with_four_nodes
async def test_a_write_that_was_cancelled_during_a_freeze_does_not_start(cluster, position, writes, size):
    """In a backlog, the node reads the first requests long before their cancellations.

    Those are still in the sender's kernel when the node wakes up, because its receive buffer is full.
    """
    table = await Table.create(cluster)
    cells = await table.cells(positions=[position])
    of_devices = await table.write_cells(FOR_DEVICES, [position], DEVICE_WRITES) if writes == 1 else []

    with frozen(table, position):
        calls = (
            cell.entrance.put(cell.key(number), "v" * size) for cell in cells for number in range(writes)
        )
        await give_up(await sent([*calls, *(cell.write() for cell in of_devices)]))
        await asyncio.sleep(0.5)

    await table.check_nothing_is_stored(cells + of_devices)


@pytest.mark.parametrize("position", POSITIONS)
@with_four_nodes
async def test_a_call_outlasts_a_freeze_that_is_shorter_than_its_timeout(cluster, position):
    """An idempotency key shortens the timeout."""
    table = await Table.create(cluster)
    cells = [cell for cell in await table.all_cells([position]) if cell.name not in KEYED]

    with frozen(table, position):
        tasks = await sent(cell.write(timeout_s=30) for cell in cells)
        await asyncio.sleep(12)

    await check(cells, dict(zip(cells, tasks, strict=True)).get, OK)


@with_four_nodes
async def test_a_large_upload_whose_sender_has_hung_up_during_a_freeze_is_not_stored(cluster):
    table = await Table.create(cluster)
    cells = await table.cells(["HTTP"], [FOLLOWER])

    with frozen(table, FOLLOWER):
        await give_up(await sent(cell.entrance.put(cell.key(), "v" * 300_000) for cell in cells))
        await asyncio.sleep(0.5)

    await table.check_nothing_is_stored(cells)


@with_four_nodes
async def test_a_write_whose_body_arrives_after_its_timeout_does_not_start(cluster):
    table = await Table.create(cluster)
    cells = await table.cells(["unary", "HTTP"], [FOLLOWER, NO_REPLICA])
    for position in (FOLLOWER, NO_REPLICA):
        cluster.links(0, table.nodes[position]).change(bytes_per_s=200_000)

    await check(
        cells,
        lambda cell: outcome_of(cell.entrance.put(cell.key(), "v" * 200_000, timeout_s=0.5)),
        "DEADLINE refused",
    )

    await table.check_nothing_is_stored(cells)


@pytest.mark.parametrize("freezes", [False, True], ids=["running", "frozen"])
@with_four_nodes
async def test_a_write_that_was_cancelled_in_the_queue_of_a_rate_limit_does_not_start(cluster, freezes):
    table = await Table.create(cluster, limits={"bytes_per_s": 40_000})
    cells = await table.cells()
    await asyncio.sleep(4)  # an idle namespace begins with an equal share of the limit at each node
    debts = (
        cluster.stubs(node).put("debt", "v" * 7000, namespace=NAMESPACE) for node in table.nodes.values()
    )
    await asyncio.gather(*debts)

    tasks = await sent(cell.entrance.put(cell.key()) for cell in cells)
    with paused(*cluster.nodes.values()) if freezes else nullcontext():
        await give_up(tasks)
        await asyncio.sleep(1)

    await table.check_nothing_is_stored(cells)


@with_four_nodes
async def test_a_write_that_was_cancelled_during_an_election_does_not_start(cluster):
    table = await Table.create(cluster)
    cells = await table.all_cells([FOLLOWER, NO_REPLICA])

    with slow_disks(table.node(FOLLOWER), cluster.nodes[table.third], seconds=0.3):
        table.node(LEADER).kill()
        await asyncio.sleep(0.05)
        await give_up(await sent(cell.write() for cell in cells))

    await table.check_nothing_is_stored(cells)


@with_four_nodes
async def test_a_write_that_a_stream_has_read_ahead_does_not_start_after_a_freeze(cluster):
    table = await Table.create(cluster)
    (cell,) = await table.cells(["bare stream"], [FOLLOWER])
    key = cell.key()
    table.delay_replication(0.1)

    tasks = await sent([cell.entrance.ask(get(key)), cell.entrance.put(key, timeout_s=1)])
    with frozen(table, FOLLOWER):
        await asyncio.sleep(1.5)

    assert await asyncio.gather(*tasks) == [OK, "DEADLINE refused"]
    await table.check_nothing_is_stored([cell])


@with_four_nodes
async def test_a_write_that_a_stream_has_read_ahead_does_not_start_before_its_cancellation_is_read(cluster):
    table = await Table.create(cluster)
    (cell,) = await table.cells(["bare stream"], [FOLLOWER])
    table.delay_replication(0.1)

    tasks = await sent([cell.entrance.ask(get(cell.key()), put(cell.key()))])
    with frozen(table, FOLLOWER):
        tasks += await sent(cell.entrance.put(cell.key(number), "v" * 4000) for number in range(60))
        await give_up(tasks)
        await asyncio.sleep(1)

    await table.check_nothing_is_stored([cell])


@with_four_nodes
async def test_operations_behind_a_stuck_one_time_out_although_their_stream_is_busy(cluster):
    table = await Table.create(cluster)
    (cell,) = await table.cells(["bare stream"], [FOLLOWER])
    transaction = {"txn": {"then": [put("a"), put("b")]}}

    with slow_disks(*cluster.nodes.values(), seconds=2):
        stuck = await sent(cell.entrance.ask(transaction, timeout_s=0.3) for _ in range(15))
        for _ in range(5):
            await cell.entrance.get("other", level=types_pb2.LEVEL_ANY)
            await asyncio.sleep(0.1)

        assert all(task.done() for task in stuck)


# ---- repeated and delayed requests ----

WITH_IDENTITY = *SESSIONS, *KEYED
"""The entrances at which a stub's write counts once. Elsewhere a repeated put counts twice too."""
GIVEN_VERSION = 1


def is_answer_for(cell: Cell, answer, stored: Stored) -> bool:
    """Returns whether a write has the answer that fits what a reader saw just after it."""
    if cell.kind == PUT:
        return answer == stored.revision
    if cell.kind == DELETE:
        return answer.deleted and not stored.version
    if cell.kind == SYNC:  # a retry gets the present settings
        return stored.reported == '{"mode":"1"}'
    is_own = (
        answer.result == answer.RESULT_REPLACED if cell.kind == IMPORT else answer.revision == stored.revision
    )
    return is_own and answer.version == stored.version == GIVEN_VERSION + 1


@with_four_nodes
async def test_a_repeated_write_gets_its_first_answer_and_spares_what_has_replaced_its_work(cluster):
    """The exception is a sync, whose idempotency key is kept in the document, and so is deleted with it."""
    table = await Table.create(cluster)

    async def observe(cell: Cell) -> dict[str, bool]:
        attempt = cell.prepare()
        first, written = await attempt(), await table.stored(cell)
        is_kept_in_document = cell.kind == SYNC and cell.name in KEYED
        await (table.overwrite(cell) if is_kept_in_document else table.replace(cell, "newer"))
        newer, again = await table.stored(cell), await attempt(is_retry=True)
        return {
            "its own answer": is_answer_for(cell, first, written),
            "the same answer": again == first or cell.kind == SYNC,
            "no effect": await table.stored(cell) == newer,
        }

    expected = {"its own answer": True, "the same answer": True, "no effect": True}
    await check(await table.write_cells(WITH_IDENTITY), observe, expected)


@with_four_nodes
async def test_a_first_attempt_that_arrives_after_its_retry_overwrites_nothing(cluster):
    """The retry changes nothing, because an equal write has come before it. It must still leave a record."""
    table = await Table.create(cluster)

    async def observe(cell: Cell) -> bool:
        await cell.prepare()()
        attempt = cell.prepare()
        await attempt(is_retry=True)
        await table.overwrite(cell)
        newer = await table.stored(cell)
        await attempt()
        return await table.stored(cell) == newer

    await check(await table.write_cells(WITH_IDENTITY), observe, True)


@with_four_nodes
async def test_a_write_of_the_sdk_whose_answers_are_lost_counts_once_and_gets_its_own_answer(cluster):
    table = await Table.create(cluster)
    cells = await table.write_cells([SDK], [LEADER])
    given = [await table.stored(cell) for cell in cells]
    cluster.links.cut((node, CLIENTS) for node in cluster.nodes)
    tasks = {cell: asyncio.create_task(cell.prepare()()) for cell in cells}

    async def have_all_written() -> bool:
        return all([await table.stored(cell) != before for cell, before in zip(cells, given, strict=True)])

    await until(have_all_written, "the first attempts have taken effect")
    written = {cell: await table.stored(cell) for cell in cells}
    await asyncio.gather(*(table.replace(cell, "newer") for cell in cells))
    newer = {cell: await table.stored(cell) for cell in cells}
    cluster.world.network.reset(table.nodes[LEADER])
    cluster.links.heal()

    async def observe(cell: Cell) -> tuple[bool, bool]:
        return is_answer_for(cell, await tasks[cell], written[cell]), await table.stored(cell) == newer[cell]

    await check(cells, observe, (True, True))


@with_four_nodes
async def test_a_write_that_the_network_delays_beyond_its_deadline_has_no_effect(cluster):
    """Only a session states a deadline by the shard's clock."""
    table = await Table.create(cluster)
    cells = await table.write_cells([SDK], [LEADER]) + await table.write_cells(SESSIONS)
    for node in cluster.nodes:
        cluster.links(CLIENTS, node).change(delay_s=3)

    outcomes = await asyncio.gather(*(outcome_of(cell.prepare(timeout_s=0.1)()) for cell in cells))

    assert OK not in outcomes
    await table.check_nothing_is_stored(cells)


@with_four_nodes
async def test_a_write_that_is_held_up_between_nodes_beyond_its_timeout_has_no_effect(cluster):
    table = await Table.create(cluster)
    cells = await table.all_cells([FOLLOWER, NO_REPLICA])
    await asyncio.sleep(1)
    for position in (FOLLOWER, NO_REPLICA):
        cluster.links.cut((table.nodes[position], other) for other in cluster.nodes)

    outcomes = await asyncio.gather(*(outcome_of(cell.write(timeout_s=0.1)) for cell in cells))
    await asyncio.sleep(0.1)
    cluster.links.heal()

    assert OK not in outcomes
    await table.check_nothing_is_stored(cells)


# ---- backpressure ----


@with_cluster(1)
async def test_a_stream_gets_its_headers_before_its_first_request(cluster):
    """Rust's tonic waits for them when it opens a stream."""
    stubs = cluster.stubs(1)
    await stubs.get("connects")
    frames, watches = stubs.cache.Stream(), stubs.watch.Watch()

    await asyncio.gather(frames.initial_metadata(), watches.initial_metadata())

    await frames.write(pb.StreamRequest(ping=True))
    assert (await frames.read()).pong


@with_four_nodes
async def test_a_healthy_node_slows_a_stream_down_instead_of_letting_its_operations_time_out(cluster):
    """All frames together take several times the timeout of one."""
    table = await Table.create(cluster)
    cells = await table.cells(["bare stream"])

    async def observe(cell: Cell) -> set[str]:
        frames = (cell.entrance.ask(put(cell.key()), get(cell.key()), timeout_s=0.25) for _ in range(60))
        return {result.error.message for results in await asyncio.gather(*frames) for result in results}

    with slow_disks(*cluster.nodes.values(), seconds=0.01):
        await check(cells, observe, {""})


@with_four_nodes
async def test_streams_that_give_way_to_another_namespace_are_slowed_down_and_not_refused(cluster):
    table = await Table.create(cluster)
    cells = await table.cells(["bare stream"] * 4, [LEADER])

    async def flood(cell: Cell) -> set[str]:
        frames = ([put(cell.key(f"{frame}-{number}")) for number in range(50)] for frame in range(20))
        answered = await asyncio.gather(*(cell.entrance.ask(*frame, timeout_s=0.5) for frame in frames))
        return {result.error.message for results in answered for result in results}

    await cluster.stubs(table.nodes[LEADER]).put("quiet", "1")
    await check(cells, flood, {""})


@with_four_nodes
async def test_a_slow_link_does_not_make_the_reads_of_a_stream_time_out(cluster):
    table = await Table.create(cluster)
    (cell,) = await table.cells(["bare stream"], [LEADER])
    await cell.entrance.put(cell.key(), "v" * 500_000)
    cluster.links(table.nodes[LEADER], 0).change(bytes_per_s=5_000_000)

    reads = (outcome_of(cell.entrance.get(cell.key(), timeout_s=1)) for _ in range(30))

    assert set(await asyncio.gather(*reads)) == {OK}


@with_four_nodes
async def test_an_error_does_not_blame_a_client_that_reads_at_once(cluster):
    """With one of these timeouts, the reads run out of time just after the write has released them."""
    table = await Table.create(cluster)

    async def observe(cell: Cell) -> set[str]:
        messages = set()
        for milliseconds in range(1, 5):
            frame = put(cell.key()), *[get(cell.key())] * 1000
            results = await cell.entrance.ask(*frame, timeout_s=milliseconds / 1000)
            messages |= {result.error.message for result in results}
        assert messages != {""}
        return {message for message in messages if "client" in message}

    await check(await table.cells(["bare stream", "forwarded session"]), observe, set())


@pytest.mark.parametrize("position", POSITIONS)
@pytest.mark.parametrize("name", ENTRANCES)
@with_four_nodes
async def test_overload_spends_no_capacity_on_calls_that_then_fail(cluster, name, position):
    """At ten times a load that fits the rate limit, at least as many writes succeed."""
    table = await Table.create(cluster, limits={"operations_per_s": 20})
    (cell,) = await table.cells([name], [position])
    began, succeeded_at = cluster.world.now, []

    async def write(number: int) -> None:
        with suppress(NodeError):
            await cell.entrance.put(cell.key(number))
            succeeded_at.append(cluster.world.now - began)

    async with asyncio.TaskGroup() as tasks:
        for number in range(6 * 50):
            tasks.create_task(write(number))
            await asyncio.sleep(1 / 50)

    assert sum(2 <= seconds < 6 for seconds in succeeded_at) >= 4 * 5


# ---- permissions, limits and validation ----


async def token_of_user(cluster, *grants: tuple[str, str]) -> str:
    """Turns access control on. grants: the user's permissions, each with its prefix."""
    access = AccessStub(cluster.stubs(1).channel)
    permissions = [
        {"permission": f"PERMISSION_{permission}", "namespace": NAMESPACE, "prefix": prefix.encode()}
        for permission, prefix in grants
    ]
    await access.SetRole(access_pb2.SetRoleRequest(name="team", create=True, grant=permissions))
    await access.SetUser(access_pb2.SetUserRequest(name="team", create=True, grant=["team"]))
    secret = (await access.CreateToken(access_pb2.CreateTokenRequest(user="team", never_expires=True))).secret
    await access.EnableAccess(access_pb2.EnableAccessRequest())
    await asyncio.sleep(1)
    return secret


@pytest.mark.usefixtures("_permissions_without_tls")
@with_four_nodes
async def test_permissions_are_the_same(cluster):
    table = await Table.create(cluster)
    api_token = await token_of_user(cluster, ("READ", "own"), ("WRITE", "own"), ("READ", "shared"))
    denied = "PERMISSION_DENIED refused"

    async def observe(cell: Cell) -> list[str]:
        entrance = cell.entrance
        calls = [
            *(entrance.put(f"{owner}-{cell.key()}") for owner in ("own", "shared", "other")),
            *(entrance.get(f"{owner}-{cell.key()}") for owner in ("own", "shared", "other")),
            *(entrance.get("own", namespace=namespace) for namespace in ("default", "unknown")),
        ]
        return [await outcome_of(call) for call in calls]

    await check(await table.cells(api_token=api_token), observe, [OK, denied, denied, OK, OK, *[denied] * 3])


@with_four_nodes
async def test_limits_and_validation_are_the_same(cluster):
    table = await Table.create(cluster)
    invalid = "INVALID refused"
    other_cluster = types_pb2.Token(cluster_id="other", incarnation=1)

    async def observe(cell: Cell) -> list[str]:
        entrance = cell.entrance
        calls = [
            entrance.put(""),
            entrance.get(""),
            entrance.put("k" * (limits.KEY_BYTES_MAX + 1)),
            entrance.get("k" * (limits.KEY_BYTES_MAX + 1)),
            entrance.put("k", "v" * (limits.VALUE_BYTES_MAX + 1)),
            entrance.put("k", namespace="unknown"),
            entrance.get("k", namespace="unknown"),
            entrance.get("k", level=SESSION, token=other_cluster),
        ]
        return [await outcome_of(call) for call in calls]

    async def observe_keys(cell: Cell) -> list[str]:
        """Devices have shorter names, smaller documents and no TTL."""
        calls = [
            cell.entrance.put("k" * limits.KEY_BYTES_MAX, "v" * limits.VALUE_BYTES_MAX),
            cell.entrance.put("k", ttl_ms=limits.TTL_MS_MIN - 1),
            cell.entrance.put("k", ttl_ms=limits.TTL_MS_MAX + 1),
        ]
        return [await outcome_of(call) for call in calls]

    cells = await table.cells()
    await check(cells, observe, [*[invalid] * 5, *["UNKNOWN_NAMESPACE refused"] * 2, "BAD_TOKEN refused"])
    await check([cell for cell in cells if cell.name != "device"], observe_keys, [OK, invalid, invalid])


@with_four_nodes
async def test_an_error_quotes_only_the_start_of_a_long_input(cluster):
    table = await Table.create(cluster)
    long = "x" * 5000

    async def observe(cell: Cell) -> list[str]:
        entrance, too_long = cell.entrance, []
        calls = {
            "namespace of a write": entrance.put("k", namespace=long),
            "namespace of a read": entrance.get("k", namespace=long),
            "key": entrance.put(long),
            "cluster of a token": entrance.get("k", level=SESSION, token=types_pb2.Token(cluster_id=long)),
        }
        for name, call in calls.items():
            with pytest.raises(NodeError) as raised:
                await call
            if long[:300] in raised.value.error.message:
                too_long.append(name)
        return too_long

    await check(await table.cells(), observe, [])


# ---- faults ----

NO_QUORUM, BUSY, DISK_FULL = "NO_QUORUM refused", "BUSY refused", "DISK_FULL refused"


async def kill_leader(table: Table, _) -> tuple[str, ...]:
    table.node(LEADER).kill()
    return FOLLOWER, NO_REPLICA


async def lose_majority(table: Table, _) -> tuple[str, ...]:
    """Waits until the last nodes have noticed. Before that, the outcome of a write may be unknown."""
    table.node(LEADER).kill()
    table.cluster.nodes[table.third].kill()
    await asyncio.sleep(5)
    return FOLLOWER, NO_REPLICA


async def split(table: Table, _) -> tuple[str, ...]:
    await table.cluster.ask("SplitShard", group=table.group, place=b"\x80")
    return POSITIONS


async def overload(_, monkeypatch) -> tuple[str, ...]:
    """The nodes act as if other clients had used up their capacity."""
    monkeypatch.setattr(limits, "NODE_IN_FLIGHT_BYTES_MAX", 0)
    return POSITIONS


async def fill_disks(table: Table, _) -> tuple[str, ...]:
    (filler,) = await table.cells(["unary"], [LEADER])
    for node in table.cluster.nodes.values():
        node.disk.space = node.disk.used()

    async def is_refused() -> bool:
        return await outcome_of(filler.entrance.put("filler", "v" * 500_000)) == DISK_FULL

    await until(is_refused, "a write is refused for the full disks")
    return POSITIONS


# An operator must be able to act on a cluster that is overloaded, or whose disks are full.
FAULTS = {
    # fault          read       write      admin calls
    kill_leader:    (OK,        OK,        OK),
    lose_majority:  (NO_QUORUM, NO_QUORUM, NO_QUORUM),
    split:          (OK,        OK,        OK),
    overload:       (BUSY,      BUSY,      OK),
    fill_disks:     (OK,        DISK_FULL, OK),
}  # fmt: skip


@pytest.mark.parametrize("fault", FAULTS)
@with_four_nodes
async def test_a_fault_has_the_same_reason_and_outcome(cluster, monkeypatch, fault):
    """The SDK and the admin client are in this row too. Calls are repeated for as long as a split takes."""
    table = await Table.create(cluster)
    cells = await table.cells()
    client, admin = await cluster.client(NAMESPACE, timeout_s=10), await cluster.admin_client(timeout_s=10)
    read, write, of_admin = FAULTS[fault]

    positions = await fault(table, monkeypatch)

    async def observe(cell: Cell) -> set[tuple[str, str]]:
        outcomes = set()
        for number in range(10 if fault is split else 1):
            calls = cell.entrance.get(cell.key()), cell.entrance.put(cell.key(), str(number))
            outcomes.add(tuple(await asyncio.gather(*map(outcome_of, calls))))
            await asyncio.sleep(0.03)
        return outcomes

    calls = [
        client.get("key"),
        client.put("key", "1"),
        client.devices.get("device"),
        client.devices.update("device", {"mode": "eco"}),
        admin.list_plans(),
        admin.change_namespace("default", strict_ttl=True),
    ]
    of_clients = asyncio.gather(*map(outcome_of, calls))
    await check([cell for cell in cells if cell.position in positions], observe, {(read, write)})
    assert await of_clients == [read, write, read, write, of_admin, of_admin]
