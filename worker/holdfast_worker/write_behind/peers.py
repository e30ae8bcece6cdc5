"""Asks the cluster about the other jobs of a database: which have not begun, are idle, or have ended."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from holdfast._admin.clients import client_of, cluster_of
from holdfast._admin.jobs import Jobs
from holdfast._shared.retry import NOT_YET, is_transient
from holdfast.client import Client
from holdfast.errors import HoldfastError

from holdfast_worker.connections import Unusable
from holdfast_worker.write_behind.database.dialect import Refusal
from holdfast_worker.write_behind.database.links import Name
from holdfast_worker.write_behind.mapping import RISKS
from holdfast_worker.write_behind.neighbours import Neighbours
from holdfast_worker.write_behind.order import Order, Tries
from holdfast_worker.write_behind.position import POSITIONS, Position
from holdfast_worker.write_behind.settings import KIND


class Peers:
    """Looks up the other jobs of a destination, and updates `neighbours` with the results.

    Calls to the cluster may raise HoldfastError.
    """

    def __init__(self, client: Client, destination: str, neighbours: Neighbours) -> None:
        self._client, self._destination, self._neighbours = client, destination, neighbours
        self._advice: dict[Name, str] = {}
        self._idle: dict[Name, Order] = {}

    async def find_unclaimed(self, tables: Iterable[Name]) -> None:
        """Finds the jobs of linked tables that have a queue but no position row yet.

        Read the positions afterwards, because such a job may be claiming its table right now.
        """
        neighbours, unclaimed = self._neighbours, dict[Name, Position]()
        if not neighbours.without_position(tables):
            return
        jobs, wanted = Jobs(self._client), neighbours.without_position(neighbours.linked)
        for job in (each.job for each in await jobs.entries()):
            if (job.kind, job.destination) == (KIND, self._destination):
                names = [name for name in wanted if _is_for(job.settings.get("mapping"), name)]
                if names and not await jobs.state(job):
                    unclaimed |= dict.fromkeys(names, Position(job.path, str(job.settings.get("term")), 0))
        neighbours.unclaimed = unclaimed

    async def ended(self, positions: Mapping[Name, Position], tables: Iterable[Name]) -> bool:
        """Records which of these tables' jobs were deleted, and returns whether any was.

        A position from 0.3.0 names no cluster, and is assumed to belong to ours.
        """
        ended = False
        for name in positions.keys() & tables:
            lives = await (position := positions[name]).lives(self._client)
            self._advice.pop(name, None)
            if lives is False or (lives is None and not position.notes.incarnation):
                self._neighbours.ended.add(position.term)
                ended = True
            elif lives is None:
                self._advice[name] = (
                    f"if job {position.job} of cluster {position.notes.cluster} is idle, pause and resume it;"
                    f" if it is gone, use --take-over or delete its row in {POSITIONS}"
                )
            elif not position.notes.incarnation:
                self._advice[name] = f"job {position.job} must run"
        return ended

    def is_foreign(self, position: Position) -> bool:
        """Returns whether the position's job belongs to another cluster, whose queue cannot be read."""
        return position.notes.incarnation not in (0, cluster_of(self._client).incarnation)

    async def tries(
        self, positions: Mapping[Name, Position], tables: set[Name], now_ms: int
    ) -> dict[Name, Tries]:
        """Returns each job's report on which of its changes it has tried to store, by table.

        For an idle job of one of these tables, the report is derived from its empty queue. `now_ms` is the
        database's time before this call.
        """
        reports = {name: each.notes.tries for name, each in positions.items()}
        for name in (name for name in tables if not self.is_foreign(positions[name])):
            try:
                if idle_ms := await self._idle_ms(positions[name].job):
                    order = self._idle.setdefault(name, Order())
                    order.tried_ms = idle_ms
                    reports[name] = order.end_pass(now_ms)
            except HoldfastError as error:
                if not is_transient(error.reason):
                    self._advice[name] = (
                        f"the worker must read the queue of job {positions[name].job}: {error}"
                    )
        return reports

    async def _idle_ms(self, path: str) -> int:
        """Returns the time before which an idle job has stored or refused all changes.

        Returns 0 if a change is queued or postponed.
        """
        namespace, _, name = path.partition("/")
        if (entry := await Jobs(self._client).get(namespace, name)) is None:
            return 0
        changes, times = client_of(self._client, namespace).changes, []
        for refused in (False, True, False):  # a change moves between the queue and those set aside
            start, limit = b"", 200 if refused else 1
            while True:
                page = await changes.take(
                    entry.job.consumer, start=start, limit=limit, refused=refused, peek=True
                )
                if page.is_copy or any(not refused or it.refusal.startswith(NOT_YET) for it in page.changes):
                    return 0
                times.append(page.complete_ms)
                if not (start := page.next):
                    break
        return min(times)

    async def check_cascades(self, positions: Mapping[Name, Position]) -> None:
        """Raises Unusable if a row could miss a cascading delete between this table and any job's."""
        await self.ended(positions, self._neighbours.escaping(positions))
        for parent, child in self._neighbours.escaping(positions).values():
            raise Unusable(
                f"a removal in table {parent[1]} cascades into table {child[1]}, and jobs write both, so"
                f" {RISKS['late-removals']}, and keep its other columns and its children. If your programs"
                " move or remove children before their parent, give the job --accept late-removals"
            )

    def advised(self, refusal: Refusal) -> Refusal:
        """Adds advice to a row's refusal if the row waits for a job that may never report progress.

        The advice comes first, because nodes truncate reasons.
        """
        advice = [self._advice[name] for name in sorted(refusal.needs) if name in self._advice]
        return refusal._replace(reason=f"{advice[0]}; {refusal.reason}") if advice else refusal


def _is_for(mapping: object, name: Name) -> bool:
    if not isinstance(mapping, dict):
        return False
    schema, table = (str(mapping.get(part, "")).lower() for part in ("schema", "table"))
    return table == name[1].lower() and schema in ("", name[0].lower() or "main")
