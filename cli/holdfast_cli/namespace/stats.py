"""The statistics of `holdfast namespace show`: the sums over all nodes, as JSON and as text."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

import click
from holdfast._shared.status.rates import COUNTS, Sums, percentile_ms, sums_of
from holdfast.errors import HoldfastError

from holdfast_cli.commands import note
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.output import Fields, count_text, print_table, size_text

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.placement_pb2 import GetNamespaceFiguresResponse, IndexFigures

_PERCENTILES: Final = (50, 99)
UNKNOWN: Final = "unknown"


async def fetch(admin: Connection, name: str) -> Fields:
    """Fetches a namespace's stats as JSON fields.

    A failure is reported in the fields instead of being raised, because the settings are worth showing
    without the stats.
    """
    try:
        answer = await admin.get_namespace_figures(pb.GetNamespaceFiguresRequest(name=name))
    except HoldfastError as error:
        unanswered = [{"node": None, "problem": error.message}]
        return {"watches": None, "total": None, "recent": None, "index": None, "unanswered": unanswered}
    return fields_of(answer)


def fields_of(answer: GetNamespaceFiguresResponse) -> Fields:
    """Sums the nodes' stats into totals and recent rates, and lists the nodes that are missing."""
    total, rates = Sums(), Sums()
    for node in answer.nodes:
        now, earlier = sums_of(node.total), sums_of(node.earlier)
        total.update(now)
        rates.update({name: 1000 * n / max(1, node.earlier_ms_ago) for name, n in (now - earlier).items()})
    return {
        "watches": sum(node.watches for node in answer.nodes),
        "total": _period_fields(total, answer.latency_bounds_s, ""),
        "recent": _period_fields(rates, answer.latency_bounds_s, "_per_s"),
        "index": _index_fields([node.index for node in answer.nodes if node.HasField("index")]),
        "unanswered": [{"node": node.node, "problem": node.problem} for node in answer.nodes if node.problem],
    }


def json_of(fields: Fields) -> Fields:
    """Returns a namespace's stats for JSON output, with incomplete sums moved under `partial`.

    This keeps scripts from mistaking them for totals.
    """
    if not fields["unanswered"] or fields["total"] is None:
        return fields | {"partial": None}
    unknown = {
        "watches": None,
        "index": None,
        **{name: dict.fromkeys(fields[name]) for name in ("total", "recent")},
    }
    return fields | unknown | {"partial": {name: fields[name] for name in unknown}}


def _index_fields(nodes: Sequence[IndexFigures]) -> Fields | None:
    names = ("memory_bytes", "ready", "building", "dropped")
    return {name: sum(getattr(each, name) for each in nodes) for name in names} if nodes else None


def _period_fields(sums: Sums, bounds_s: Sequence[float], suffix: str) -> Fields:
    gets = sums["hits"] + sums["misses"]
    return {
        "hit_ratio": round(sums["hits"] / gets, 4) if gets else None,
        **{name + suffix: round(sums[name], 1) for name in (*COUNTS, "refusals")},
        **{
            f"{name}_by_cause": {
                key[1]: round(sums[key], 1) for key in sorted(k for k in sums if k[0] == name)
            }
            for name in ("refusals", "evictions")
        },
        **{
            f"{kind}_p{percent}_ms": percentile_ms(sums, f"{kind}s", bounds_s, percent)
            for kind in ("read", "write")
            for percent in _PERCENTILES
        },
    }


# ---- text ----


def print_stats(fields: Fields) -> None:
    """Prints the tables of limits and stats, given all JSON fields of `namespace show`."""
    total, recent = fields["total"], fields["recent"]
    least = ">= " if fields["unanswered"] else ""
    click.echo()
    print_table(("LIMIT", "USED", "OF", "SHARE"), _limit_rows(fields, least))
    click.echo()
    unknown = [(name, UNKNOWN, UNKNOWN) for name in ("hit ratio", "reads", "writes", "evictions", "refusals")]
    print_table(("FIGURE", "RECENT", "TOTAL"), _stat_rows(recent, total, least) if total else unknown)
    print_unanswered(fields["unanswered"])


def index_text(fields: Fields) -> str:
    """Describes the size and state of the index of devices, over all replicas that have answered."""
    index, states = (
        fields["index"],
        {"ready": "ready", "building": "being built", "dropped": "without memory"},
    )
    parts = [f"{count_text(index[name], 'replica')} {words}" for name, words in states.items() if index[name]]
    size = size_text(index["memory_bytes"])
    if fields["unanswered"]:
        size = f">= {size}"
    return f"{size}, {', '.join(parts)}"


def _limit_rows(fields: Fields, least: str) -> Iterable[tuple[str, str, str, str | None]]:
    """Yields a table row for each limit that is set. `least` prefixes the sums over all nodes."""
    recent = fields["recent"]
    rate = recent and recent["reads_per_s"] + recent["writes_per_s"]
    bandwidth = recent and recent["read_bytes_per_s"] + recent["write_bytes_per_s"]
    # A limit on bytes takes the place of the budgets.
    budgets = 0 if fields["max_bytes"] else (fields["budget_bytes"] or 0) * fields["shards"]
    for name, used, limit in (
        ("budget", fields["bytes"], budgets),
        ("max-bytes", fields["bytes"], fields["max_bytes"]),
        ("max-keys", fields["keys"], fields["max_keys"]),
        ("max-rate", rate, fields["max_operations_per_s"]),
        ("max-bandwidth", bandwidth, fields["max_bytes_per_s"]),
        ("max-watches", fields["watches"], fields["max_watches"]),
    ):
        if limit:
            text = size_text if name in ("budget", "max-bytes", "max-bandwidth") else str
            mark = least if name in ("max-rate", "max-bandwidth", "max-watches") else ""
            share = None if used is None else f"{mark}{100 * used / limit:.0f} %"
            yield name, UNKNOWN if used is None else mark + text(round(used)), text(limit), share


def _stat_rows(recent: Fields, total: Fields, least: str) -> Iterable[tuple[str, object, object]]:
    yield "hit ratio", percent_text(recent["hit_ratio"]), percent_text(total["hit_ratio"])
    for name in (*COUNTS, "refusals"):
        rate, count = recent[f"{name}_per_s"], total[name]
        if name.endswith("_bytes"):
            yield name.replace("_", " "), f"{least}{size_text(rate)}/s", least + size_text(count)
        else:
            yield name, f"{least}{rate:.1f}/s", f"{least}{count}"
        for cause, count in total.get(f"{name}_by_cause", {}).items():
            yield f"  {cause}", f"{least}{recent[f'{name}_by_cause'].get(cause, 0):.1f}/s", f"{least}{count}"
    for kind in ("read", "write"):
        for percent in _PERCENTILES:
            name = f"{kind}_p{percent}_ms"
            yield f"{kind} p{percent}", _time_text(recent[name]), _time_text(total[name])


def _time_text(milliseconds: float | None) -> str | None:
    return None if milliseconds is None else f"{milliseconds:.2f} ms"


def percent_text(ratio: float | None) -> str | None:
    """Formats a ratio as a percentage."""
    return None if ratio is None else f"{100 * ratio:.1f} %"


def print_unanswered(unanswered: Iterable[Fields]) -> None:
    """Prints which nodes are missing from the statistics."""
    for each in unanswered:
        if each["node"] is None:
            note(f"the statistics are {UNKNOWN}: {each['problem']}")
        else:
            note(f"the share of node {each['node']} is {UNKNOWN}: {each['problem']}")
