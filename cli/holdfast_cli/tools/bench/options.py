"""The options of `holdfast bench`, and the plan that they make."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import click
from holdfast.keys import KEY_BYTES_MAX, VALUE_BYTES_MAX

from holdfast_cli.commands import namespace_option
from holdfast_cli.data.client import freshness_options, parse_freshness
from holdfast_cli.output import parse_bytes
from holdfast_cli.parameters import BYTES, SECONDS, TTL_MS
from holdfast_cli.tools.bench.plan import DELETE, GET, KINDS, NAME_BYTES, PUT, Plan

if TYPE_CHECKING:
    from holdfast_cli.commands import Options


DEFAULT_SECONDS: Final = 10.0
DEFAULT_WEIGHTS: Final = {PUT: 50, GET: 50}
DEFAULT_CALLERS: Final = 64
DEFAULT_CALLERS_WITH_RATE: Final = 1024
KEYS_MAX: Final = 10**9
PROCESSES_MAX: Final = 256

_OPTIONS = (
    click.option(
        "--put", type=click.IntRange(min=0), help="Weight of puts. Default mix: 50 puts, 50 gets."
    ),
    click.option("--get", type=click.IntRange(min=0), help="Weight of gets."),
    click.option("--delete", type=click.IntRange(min=0), help="Weight of deletes."),
    click.option(
        "--increment", type=click.IntRange(min=0), help="Weight of increments. They use separate keys."
    ),
    click.option(
        "--callers", type=click.IntRange(min=1),
        help="Maximum number of operations in flight, across all processes. Default: 64, or 1024 with"
        " --rate.",
    ),
    click.option(
        "--rate", type=click.FloatRange(min=0, min_open=True),
        help="Operations per second, at equal intervals. Default: as many as the callers can make.",
    ),
    click.option("--seconds", type=SECONDS,
        help="How long to measure. Default: 10s, or until --count is reached."),
    click.option("--count", type=click.IntRange(min=1), help="Stop after this many operations."),
    click.option(
        "--warmup", "warmup_s", type=SECONDS, default=1.0,
        help="How long to run the load before the measurement. Default: 1s.",
    ),
    freshness_options,
    click.option(
        "--keys", type=click.IntRange(1, KEYS_MAX), default=10_000, show_default=True,
        help="Number of keys. All of them are written before the measurement.",
    ),
    click.option(
        "--zipf", type=click.FloatRange(0, 10), default=0.0,
        help="Make some keys hotter than others, by a Zipf distribution with this exponent, such as 0.99."
        " Default: 0, which uses all keys equally.",
    ),
    click.option(
        "--value-bytes", type=BYTES, default=256, show_default=True, help="Size of a value, such as 4KiB."
    ),
    click.option("--ttl", "ttl_ms", type=TTL_MS, help="TTL of the keys, such as 30s."),
    click.option(
        "--key-prefix", "prefixes", multiple=True, default=("bench-",), show_default=True,
        help="Prefix of all keys. If repeated, the keys are divided among the prefixes.",
    ),
    click.option("--keep", is_flag=True, help="Do not delete the keys at the end."),
    click.option(
        "--reuse", is_flag=True, help="Reuse the keys that an earlier run left with --keep, and keep them."
    ),
    click.option("--no-fill", is_flag=True, help="Do not write the keys first, so gets may miss."),
    click.option(
        "--processes", type=click.IntRange(1, PROCESSES_MAX), default=1, show_default=True,
        help="Number of processes that generate the load. Each can use one CPU core.",
    ),
    click.option(
        "--seed", type=int, default=1, show_default=True,
        help="Random seed. The same seed gives the same operations."
    ),
    click.option(
        "--errors-max", "errors_percent_max", type=click.FloatRange(0, 100), default=1.0, show_default=True,
        metavar="PERCENT",
        help="Exit with code 1 if more than this percentage of the operations failed or never started.",
    ),
    namespace_option,
)  # fmt: skip


def bench_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds all benchmark options to a command."""
    for option in reversed(_OPTIONS):
        function = option(function)
    return function


def plan_of(options: Options, values: dict[str, Any]) -> Plan:
    """Builds the benchmark plan from the command's options, or raises click.UsageError."""
    weights = {kind: values[kind] for kind in KINDS if values[kind]}
    if not weights:
        if any(values[kind] is not None for kind in KINDS):
            raise click.UsageError("all weights are 0: set --put, --get, --delete or --increment")
        weights = DEFAULT_WEIGHTS
    rate, seconds, count = values["rate"], values["seconds"], values["count"]
    callers = values["callers"] or (DEFAULT_CALLERS if rate is None else DEFAULT_CALLERS_WITH_RATE)
    processes = values["processes"]
    if processes > min(callers, count or callers):
        raise click.UsageError(f"--processes {processes} needs at least as many --callers, and --count")
    if seconds is None and count is None:
        seconds = DEFAULT_SECONDS
    if seconds is not None and seconds <= 0:
        raise click.UsageError("--seconds must be more than 0")
    if values["value_bytes"] > VALUE_BYTES_MAX:
        raise click.UsageError(f"--value-bytes must be at most {VALUE_BYTES_MAX}")
    fresh = parse_freshness(values["level"], values["bound_ms"], values["or_linearizable"])
    if GET not in weights and fresh != (None, None, False):
        raise click.UsageError("--level and --bound need gets, and this mix has none: set --get")
    return Plan(
        endpoints=options.endpoints,
        tls=options.tls,
        api_token=token if isinstance(token := options.credentials["api_token"], str) else "",
        token_file="" if isinstance(token, str) else str(token),
        timeout_s=options.timeout_s,
        namespace=values["namespace"],
        weights=weights,
        callers=callers,
        rate=rate,
        seconds=seconds,
        total=count,
        warmup_s=values["warmup_s"],
        level=None if fresh.level is None else fresh.level.name,
        bound_ms=fresh.bound_ms,
        or_linearizable=fresh.or_linearizable,
        prefixes=_prefixes(values["prefixes"]),
        keys=values["keys"],
        value_bytes=values["value_bytes"],
        ttl_ms=values["ttl_ms"],
        zipf=values["zipf"],
        seed=values["seed"],
        fills=not (values["no_fill"] or values["reuse"]) and {PUT, GET, DELETE} & set(weights) != set(),
    )


def _prefixes(texts: tuple[str, ...]) -> tuple[bytes, ...]:
    prefixes = tuple(parse_bytes(text) for text in texts)
    for prefix in prefixes:
        if not 0 < len(prefix) <= KEY_BYTES_MAX - NAME_BYTES:
            raise click.UsageError(
                f"--key-prefix must have 1 to {KEY_BYTES_MAX - NAME_BYTES} bytes, because a number follows it"
            )
    return prefixes
