"""`holdfast bench`: measures rates and latencies of a cluster under a load that the user describes.

Invariant: a bench only deletes keys that it wrote. It writes under its prefixes only, and refuses to start if
there are other keys under them.

Method: as in YCSB, it writes all keys first and then runs a mix of operations, with Zipf-distributed keys on
request. As in wrk2, a fixed rate measures without coordinated omission.
"""

from __future__ import annotations

import shlex
import signal
from typing import TYPE_CHECKING, Any, NamedTuple

import click
from holdfast.errors import HoldfastError

from holdfast_cli.commands import (
    EXIT_ERROR,
    EXIT_REFUSED,
    CommandError,
    InterruptedCommandError,
    Options,
    cluster_options,
    explain,
    note,
    run,
    subcommand,
)
from holdfast_cli.data.client import open_client
from holdfast_cli.lazy import asyncio
from holdfast_cli.output import bytes_text, print_json, print_table
from holdfast_cli.tools.bench import screen, summary, workers
from holdfast_cli.tools.bench.options import bench_options, plan_of

if TYPE_CHECKING:
    from holdfast.client import Client

    from holdfast_cli.tools.bench.plan import Plan
    from holdfast_cli.tools.bench.timeline import Timeline
    from holdfast_cli.tools.bench.workers import Workers

EXAMPLES = """
# Run half puts and half gets with 64 callers for ten seconds
$ holdfast bench

# Run mostly reads, which any caught-up replica may answer, with 256 callers
$ holdfast bench --put 5 --get 95 --level session --callers 256 --seconds 30s

# Measure latency at a fixed rate of 2000 operations per second
$ holdfast bench --rate 2000 --seconds 1m

# Read 4 KiB values with some hot keys, from four processes
$ holdfast bench --get 100 --zipf 0.99 --keys 1000000 --value-bytes 4KiB --processes 4

# To load all shards, use a hashed namespace or one prefix per shard
$ holdfast bench -n devices
$ holdfast bench --key-prefix b-bench- --key-prefix m-bench- --key-prefix z-bench-

# In a script: exit code 1 if more than 0.1 % of the operations failed
$ holdfast bench --count 100000 --errors-max 0.1 -o json | jq '.operations_per_s, .p99_ms'
"""


# Time limit for deleting a page of keys. Longer than --timeout, because the cluster may still be overloaded.
DELETE_S = 30.0


def register(root: click.Group) -> None:
    subcommand(root, "bench", EXAMPLES)(bench)


class Measured(NamedTuple):
    """The result of a benchmark. `is_clean` is True if its keys were deleted or were meant to be kept."""

    timeline: Timeline
    is_interrupted: bool
    loop: str
    is_clean: bool


@bench_options
@cluster_options
@click.pass_context
def bench(ctx: click.Context, options: Options, /, **values: Any) -> None:
    """Measures the throughput and latency of the cluster.

    The benchmark writes its keys, warms up, measures, and then deletes its keys. Progress goes to stderr and
    the summary to stdout. Ctrl-C ends it early and still prints the summary.

    Without --rate, each caller starts its next operation as soon as the previous one is answered. With
    --rate, operations are scheduled at equal intervals and latency is measured from the scheduled time, so if
    the cluster stalls for a second, every operation due in that second shows the delay. Operations that never
    started are counted too.

    Failed operations are counted by reason and do not stop the benchmark. Latencies include only the
    operations that were answered.

    All keys are in one shard, unless the namespace is hashed or you give --key-prefix more than once.

    The exit code is 1 if more than --errors-max percent of the operations failed or never started, or if the
    keys could not be deleted. It is 3, and nothing is written, if no node answers or if keys with the prefix
    already exist.
    """
    plan = plan_of(options, values)
    processes = values["processes"]
    keeps_keys = values["keep"] or values["reuse"]
    measured = run(_bench(options, plan, processes, keeps_keys=keeps_keys, expects_none=not values["reuse"]))
    counts = measured.timeline.whole
    if measured.is_interrupted and not counts.seconds:
        raise InterruptedCommandError("interrupted: nothing was measured")
    if options.is_json:
        fields = summary.summary_fields(measured.timeline)
        settings = summary.setting_fields(plan, processes, measured.loop)
        print_json({**fields, "interrupted": measured.is_interrupted, "settings": settings})
    else:
        for number, table in enumerate(summary.tables(counts)):
            if number:
                click.echo()
            print_table(table.columns, table.rows)
        for sentence in summary.remarks(plan, counts):
            note(sentence)
        if measured.is_interrupted:
            note(f"interrupted after {counts.seconds:.1f} s")
    missed = summary.missed_percent(counts)
    if missed > values["errors_percent_max"]:
        limit = f"--errors-max {values['errors_percent_max']:g}"
        note(f"{missed:.1f} % of the operations failed or never started, more than {limit}")
    if missed > values["errors_percent_max"] or not measured.is_clean:
        ctx.exit(EXIT_ERROR)


async def _bench(
    options: Options, plan: Plan, processes: int, *, keeps_keys: bool, expects_none: bool
) -> Measured:
    async with open_client(options, plan.namespace) as client:
        if expects_none:
            await _expect_none(client, plan)
        load = workers.Workers(plan.split(processes))
        is_clean = keeps_keys
        try:
            timeline = await _measure(load, plan)
        finally:
            if not keeps_keys:
                is_clean = await _delete_all(client, plan)
        return Measured(timeline, load.is_stopped, load.loop, is_clean)


async def _measure(load: Workers, plan: Plan) -> Timeline:
    loop = asyncio.get_running_loop()

    def restore_signals() -> None:
        for number, handler in handlers.items():
            signal.signal(number, handler)

    def stop(*_: object) -> None:
        restore_signals()  # a second Ctrl-C ends the bench immediately
        loop.call_soon_threadsafe(load.stop)

    # Event loops on Windows lack `add_signal_handler`.
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    for number in handlers:
        signal.signal(number, stop)
    try:
        with screen.Screen(plan) as shown:
            await load.prepare(shown.filled)
            if load.is_stopped:
                raise InterruptedCommandError("interrupted: nothing was measured")
            shown.begins()
            return await load.measure(shown.second)
    finally:
        restore_signals()
        await load.close()


async def _expect_none(client: Client, plan: Plan) -> None:
    for prefix in plan.prefixes:
        async for item in client.scan(prefix=prefix, limit=1, keys_only=True):
            raise CommandError(
                f"there already are keys with the prefix {bytes_text(prefix)}, such as"
                f" {bytes_text(item.key)}; nothing was changed"
                "\nNext: choose another --key-prefix. If an earlier bench left the keys, use --reuse, or"
                f" delete them: {_delete_command(plan, prefix)}",
                EXIT_REFUSED,
            )


async def _delete_all(client: Client, plan: Plan) -> bool:
    """Deletes the keys of the bench. Returns False, and prints how to delete them, if that fails."""
    note("deleting the keys of the bench")
    try:
        for prefix in plan.prefixes:
            await client.delete_range(prefix=prefix, timeout_s=max(DELETE_S, client.timeout_s))
    except BaseException as error:
        why = explain(error) if isinstance(error, HoldfastError) else "interrupted"
        commands = "; ".join(_delete_command(plan, prefix) for prefix in plan.prefixes)
        note(f"the keys of the bench could not be deleted ({why}). Delete them with: {commands}")
        if not isinstance(error, HoldfastError):
            raise
        return False
    return True


def _delete_command(plan: Plan, prefix: bytes) -> str:
    return f"holdfast del -n {plan.namespace} --paged --prefix {shlex.quote(bytes_text(prefix))}"
