"""`holdfast namespace advise`: the hit ratio that a namespace would have at other sizes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import click
from holdfast.errors import HoldfastError

from holdfast_cli.calls import call_admin
from holdfast_cli.commands import CommandError, Options, cluster_options, note
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.namespace import simulation, stats
from holdfast_cli.namespace.settings import eviction_name, find
from holdfast_cli.output import Fields, age_text, print_json, print_table, size_text, warn

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.placement_pb2 import Namespace

    from holdfast_cli.namespace.simulation import Prediction

EXAMPLES = """
# Predict the hit ratio with half, twice and four times the budget
$ holdfast namespace advise pages
"""

# A change of size is advised only if it changes the hits by at least POINTS_MIN of all reads and MISSES_MIN
# of the misses.
POINTS_MIN: Final = 0.01
MISSES_MIN: Final = 0.05
SIMULATION_ERROR_MAX: Final = 0.03
"""How far the simulation of the current size may be from the measured ratio without a warning."""
_OPTIONS: Final = {"budget_bytes": "--budget", "max_bytes": "--max-bytes", "max_keys": "--max-keys"}
_LEAST: Final = {"budget_bytes": 1 << 20, "max_bytes": 1024, "max_keys": 1}
"""The smallest value of each setting that a cluster accepts."""


@click.argument("name")
@cluster_options
def advise(options: Options, name: str) -> None:
    """Predicts the hit ratio of a namespace at half, twice and four times its size.

    The nodes keep a sample of recent reads and writes, without keys or values. This command replays the
    sample against the namespace's eviction policy. It takes a few seconds and changes nothing.
    """
    namespace, warning = call_admin(options, lambda admin: find(admin, name))
    warn(options, warning)
    samples, unanswered = call_admin(options, lambda admin: _samples(admin, name))
    capacity_bytes, setting, size = _bound(namespace)
    evicts = namespace.eviction != namespace.EVICTION_NOEVICT
    used = (
        None
        if namespace.uncounted_shards or not capacity_bytes
        else min(1.0, namespace.bytes / capacity_bytes)
    )
    limit = (capacity_bytes, used) if used and setting != "budget_bytes" else ()
    prediction = simulation.predict(samples, namespace.eviction_policy, *limit)
    ratios = prediction.ratios if evicts else {}
    advice = (
        advice_of(prediction, setting, size, used)
        if evicts
        else "This namespace never evicts keys, so its size does not change its hit ratio."
    )
    if options.is_json:
        print_json(
            {
                "name": name,
                "eviction": eviction_name(namespace),
                "setting": setting,
                "measured_hit_ratio": prediction.measured and round(prediction.measured, 4),
                "reads": prediction.reads,
                "seconds": prediction.seconds,
                "sampled_reads": prediction.sampled_reads,
                "predictions": [
                    {"factor": factor, "size": int(factor * size), "hit_ratio": round(ratio, 4)}
                    for factor, ratio in ratios.items()
                ],
                "advice": advice,
                "unanswered": unanswered,
            }
        )
        return
    if ratios:
        _print_ratios(prediction, setting, size)
    click.echo(advice)
    stats.print_unanswered(unanswered)


async def _samples(admin: Connection, name: str) -> tuple[list[pb.GetReadSampleResponse], list[Fields]]:
    """Fetches each node's sample of a namespace's reads, and lists the nodes that gave none."""
    samples, unanswered, last_failure = [], [], None
    for node in (await admin.get_namespace_figures(pb.GetNamespaceFiguresRequest(name=name))).nodes:
        error = node.problem
        if not error:
            request = pb.GetReadSampleRequest(name=name, node=node.node)
            try:  # the sample is too large to request from several endpoints at once
                samples.append(await admin.at(admin.endpoints[0]).get_read_sample(request))
            except HoldfastError as failure:
                error, last_failure = failure.message, failure
        if error:
            unanswered.append({"node": node.node, "problem": error})
    if not samples:
        raise last_failure or CommandError(f"no node gave its sample: {unanswered[0]['problem']}")
    return samples, unanswered


def _bound(namespace: Namespace) -> tuple[float, str, int]:
    """Returns the limit that the namespace reaches first, as (bytes allowed, name, value)."""
    limits = namespace.limits
    bound: tuple[float, str, int]
    if limits.bytes:  # a byte quota replaces the budget
        bound = limits.bytes, "max_bytes", limits.bytes
    else:
        bound = namespace.budget_bytes * namespace.shards, "budget_bytes", namespace.budget_bytes
    key_bytes = namespace.bytes / namespace.keys if namespace.keys else 1
    return min(bound, (limits.keys * key_bytes, "max_keys", limits.keys)) if limits.keys else bound


def _size_text(setting: str, size: float) -> str:
    return str(int(size)) if setting == "max_keys" else size_text(int(size))


def _print_ratios(prediction: Prediction, setting: str, size: int) -> None:
    rows = [
        (
            f"{factor:g}x", _size_text(setting, factor * size), stats.percent_text(ratio),
            stats.percent_text(prediction.measured) if factor == 1 else None,
        )
        for factor, ratio in prediction.ratios.items()
    ]  # fmt: skip
    print_table(("SIZE", _OPTIONS[setting].removeprefix("--").upper(), "HIT RATIO", "MEASURED"), rows)
    click.echo()
    note(f"from {prediction.sampled_reads} of the {prediction.reads} reads in {age_text(prediction.seconds)}")
    if abs(prediction.ratios[1] - (prediction.measured or 0)) > SIMULATION_ERROR_MAX:
        note("warning: the simulation misses the measured ratio, so all predictions are uncertain")


def advice_of(prediction: Prediction, setting: str, size: int, used: float | None) -> str:
    """Returns one sentence of advice on the namespace's size, based on the predicted hit ratios.

    `used` is the fraction of its capacity that the namespace fills, or None if that is unknown.
    """
    if not prediction.ratios:
        return (
            f"Too few reads for advice: the sample has {prediction.sampled_reads} and"
            f" needs {prediction.reads_needed},"
            " so ask again after more traffic."
        )
    present = prediction.ratios[1]
    noticeable = max(POINTS_MIN, MISSES_MIN * (1 - present))

    def change(action: str, factor: float) -> str:
        return f"{action} {_OPTIONS[setting]} to {_size_text(setting, factor * size)}"

    for factor in (2, 4):
        if (gain := prediction.ratios[factor] - present) >= noticeable:
            return (
                f"{change('Raising', factor)} would add {100 * gain:.1f} points"
                f" and avoid {100 * gain / (1 - present):.0f} % of the misses."
            )
    if (loss := present - prediction.ratios[0.5]) >= noticeable:
        return f"The size fits: half of it would lose {100 * loss:.1f} points, and more would add little."
    if used is not None and used <= 0.5:
        return "The cache is at most half full, so its size does not limit its hit ratio."
    if size // 2 < _LEAST[setting]:
        return "The size fits: more would add little."
    return f"{change('Lowering', 0.5)} would save memory and keep about the same hit ratio."
