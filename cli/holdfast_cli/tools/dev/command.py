"""`holdfast dev`: runs a whole cluster on this machine, for development and tests."""

from __future__ import annotations

import shlex
import shutil
import sysconfig
from contextlib import ExitStack
from pathlib import Path

import click
from holdfast.errors import HoldfastError

from holdfast_cli.commands import CommandError, Options, note, output_option, run, verb
from holdfast_cli.lazy import asyncio
from holdfast_cli.output import bytes_text, count_text, parse_bytes, print_json_line
from holdfast_cli.server import requirements
from holdfast_cli.tools.dev import layout as dev_layout
from holdfast_cli.tools.dev import mosquitto, supervisor
from holdfast_cli.tools.dev import security as dev_security
from holdfast_cli.tools.dev import worker as dev_worker
from holdfast_cli.tools.dev.layout import RequestedShape, Shape
from holdfast_cli.tools.fleet import fleet, simulate

FLEET_DEVICES = 1000
BROKER_FOLDER = "mosquitto"
BROKER_OFFSET = 483
"""Makes 7883 of the default port, beside a broker that the machine may have at 1883."""

EXAMPLES = """
# Three nodes, one shard, data in ./.holdfast; Ctrl-C stops them
$ holdfast dev

# Six shards, other ports, another data directory
$ holdfast dev --shards 6 --data ./six --base-port 8400

# With TLS and rights; prints the administrator's token once
$ holdfast dev --secure --data ./secure

# With 5000 simulated devices; open the address that it prints
$ holdfast dev --fleet 5000

# They speak MQTT, through Mosquitto and the bridge
$ holdfast dev --fleet --mqtt

# Choose the keys at which the shards start
$ holdfast dev --split-at device/5 --split-at user/ --data ./cut
"""


def register(root: click.Group) -> None:
    """Registers the command."""
    verb(root, "dev", EXAMPLES)(dev)


@click.option("--nodes", type=click.IntRange(1, dev_layout.NODES_MAX), help="Number of nodes. Default: 3.")
@click.option(
    "--shards", type=click.IntRange(1, dev_layout.SHARDS_MAX),
    help="Number of shards. Keys that start with digits and small letters are spread evenly over them."
    " Default: 1.",
)  # fmt: skip
@click.option(
    "--split-at", multiple=True, metavar="KEY", help="Start a new shard at this key. May be repeated."
)
@click.option(
    "--base-port", type=click.IntRange(1, 55_000),
    help="Node i (from 0) listens on this port + i for clients, + 100 + i for HTTP and + 10000 + i for"
    " the other nodes. Default: 7400.",
)  # fmt: skip
@click.option(
    "--data", "folder", type=click.Path(path_type=Path, file_okay=False), default=Path(".holdfast"),
    show_default=True, help="Directory for data, configuration and logs. A later start reuses them.",
)  # fmt: skip
@click.option("--secure", is_flag=True, help="Use TLS and turn rights on, also at later starts.")
@click.option(
    "--fleet", "devices", type=click.IntRange(1, simulate.DEVICES_MAX), metavar="[N]",
    is_flag=False, flag_value=FLEET_DEVICES,
    help=f"Also run `holdfast simulate-devices`, with N devices. Default: {FLEET_DEVICES}.",
)  # fmt: skip
@click.option(
    "--mqtt", "has_broker", is_flag=True,
    help=f"Also run Mosquitto, on the base port + {BROKER_OFFSET}, and a bridge to the namespace fleet.",
)  # fmt: skip
@output_option
def dev(
    options: Options,
    nodes: int | None,
    shards: int | None,
    split_at: tuple[str, ...],
    base_port: int | None,
    folder: Path,
    secure: bool,
    devices: int | None,
    has_broker: bool,
) -> None:
    """Runs a cluster on this machine until Ctrl-C.

    It prints the address of the console. The same port serves JSON over HTTP. The number of nodes and the
    shards are fixed at the first start. A node that dies is restarted. A worker starts when a job exists.
    """
    requirements.check()
    with dev_layout.locked(folder), ExitStack() as stack:
        requested = RequestedShape(
            nodes, shards, tuple(parse_bytes(text) for text in split_at), base_port, secure
        )
        shape = dev_layout.resolve_shape(folder, requested)
        if shape.base_port + dev_layout.PEER_OFFSET + shape.nodes > 65_535:
            raise CommandError(
                f"--base-port {shape.base_port} is too high: the nodes also need ports"
                f" {dev_layout.PEER_OFFSET} above it"
            )
        if devices and shape.secure:
            raise click.UsageError(
                "with rights, leave out --fleet and run `holdfast simulate-devices` with the token"
            )
        if has_broker and shape.secure:
            raise click.UsageError("the broker of --mqtt lets everybody in, so it does not go with --secure")
        if has_broker and (devices or 0) > simulate.MQTT_DEVICES_MAX:
            raise click.UsageError(f"with --mqtt, --fleet may be {simulate.MQTT_DEVICES_MAX}, not {devices}")
        taken = dev_layout.ports_in_use(shape)
        if taken:
            raise CommandError(f"addresses in use: {', '.join(taken)}; choose another --base-port")
        broker = _start_broker(stack, folder, shape) if has_broker else None
        dev_layout.write(folder, shape)
        dev_worker.write_config(folder)
        if shape.secure:
            dev_security.make_certificates(folder)
        note(f"starting {count_text(len(shape.node_ids()), 'node')}, data in {folder} ...")
        run(_supervise(options, folder, shape, devices, broker))
    note("stopped")


def _start_broker(stack: ExitStack, folder: Path, shape: Shape) -> mosquitto.Mosquitto:
    port = shape.base_port + BROKER_OFFSET
    try:
        return stack.enter_context(mosquitto.Mosquitto(folder.absolute() / BROKER_FOLDER, port=port))
    except RuntimeError as problem:
        raise CommandError(str(problem)) from None
    except OSError as problem:
        raise CommandError(f"no broker can start on port {port}: {problem}") from None


async def _supervise(
    options: Options, folder: Path, shape: Shape, devices: int | None, broker: mosquitto.Mosquitto | None
) -> None:
    beside: list[asyncio.Task[None]] = []  # cancelled when the event loop ends
    processes = supervisor.Supervisor(folder, shape, note)

    async def run_worker() -> None:
        await dev_worker.until_a_job_exists(folder, shape)
        log = folder / dev_worker.LOG_FILE
        note(f"starting a worker: destinations in {folder / dev_worker.CONFIG_FILE}, log {log}")
        await processes.keep_worker(dev_worker.arguments(folder, shape), log)

    async def ready() -> None:
        secrets: dict[str, str | None] = {}
        if shape.secure:
            ca = dev_layout.certs_home(folder) / "ca.crt"
            secrets = {"tls_ca": str(ca), "token": await dev_security.enable_rights(folder, shape)}
        beside.append(asyncio.create_task(dev_worker.tell_folder(folder, shape)))
        beside.append(asyncio.create_task(run_worker()))
        await asyncio.sleep(0)
        if options.is_json:
            _print_json(shape, secrets)
        else:
            _print_welcome(folder, shape, secrets)
        beside.append(asyncio.create_task(_run_fleet(folder, shape, devices, broker)))

    await processes.run(ready)


async def _run_fleet(
    folder: Path, shape: Shape, devices: int | None, broker: mosquitto.Mosquitto | None
) -> None:
    options, namespace = Options(), simulate.NAMESPACE
    options.given = {"endpoints": ",".join(map(shape.address, shape.node_ids())), "timeout_s": 15}
    try:
        if broker:
            await simulate.create_namespace(options, namespace)
            await dev_worker.start_bridge(folder, shape, namespace, broker.url)
            note(f"the devices of the namespace {namespace} can connect to {broker.url}")
        elif (folder / BROKER_FOLDER).exists() and not shape.secure:
            await dev_worker.pause_bridge(shape, namespace)
        if devices:
            address = (mosquitto.HOST, broker.port) if broker else None
            plan = fleet.Plan(devices=devices, bad=simulate.BAD)
            await simulate.simulate(options, namespace, plan, None, address, is_quiet=True)
    except (HoldfastError, CommandError) as problem:
        note(f"the cluster continues without the fleet: {problem}")


def _print_json(shape: Shape, secrets: dict[str, str | None]) -> None:
    nodes = [{"id": n, "address": shape.address(n), "http": shape.http(n)} for n in shape.node_ids()]
    facts = {"cluster_id": shape.cluster_id, "nodes": nodes, "shards": len(shape.splits) + 1}
    print_json_line({**facts, "console": _console(shape), **secrets})


def _console(shape: Shape) -> str:
    return f"{'https' if shape.secure else 'http'}://{shape.address(shape.first)}/"


def _print_welcome(folder: Path, shape: Shape, secrets: dict[str, str | None]) -> None:
    endpoints = ",".join(shape.address(node) for node in shape.node_ids())
    scheme = "https" if shape.secure else "http"
    click.echo(f"cluster {shape.cluster_id} is ready")
    for node in shape.node_ids():
        log = dev_layout.node_home(folder, node) / "log"
        click.echo(
            f"  node {node}  gRPC {shape.address(node)}  HTTP {scheme}://{shape.http(node)}/metrics"
            f"  log {log}"
        )
    if shape.splits:
        click.echo(f"  {len(shape.splits) + 1} shards, split at {', '.join(map(bytes_text, shape.splits))}")
    click.echo(f"open the console: {_console(shape)}")
    click.echo("try in another terminal:")
    scripts = Path(sysconfig.get_path("scripts"))
    if shutil.which("holdfast") is None and (scripts / "holdfast").exists():  # as after `make demo`
        click.echo(f"  export PATH={shlex.quote(str(scripts))}:$PATH")
    if shape.base_port != 7400:
        click.echo(f"  export HOLDFAST_ENDPOINTS={endpoints}")
    if secrets:
        socket = shlex.quote(f"unix:{dev_layout.node_home(folder, shape.first) / 'data/admin.sock'}")
        another = f"$(holdfast token create admin --endpoints {socket})"
        click.echo(f"  export HOLDFAST_TLS_CA={shlex.quote(str(secrets['tls_ca']))}")
        click.echo(f"  export HOLDFAST_TOKEN={secrets['token'] or another}")
    last = shape.address(shape.node_ids()[-1])
    click.echo("  holdfast put greeting hello")
    click.echo(f"  holdfast get greeting --endpoints {last}")
    click.echo("  holdfast cluster status")
    if len(shape.node_ids()) >= 3:  # the others are a majority
        lock = shlex.quote(str(dev_layout.node_home(folder.absolute(), shape.node_ids()[1]) / "data/LOCK"))
        click.echo("to see leaders move, kill a node that the page Shards names as one; it is restarted:")
        click.echo(f"  kill -9 $(cat {lock})")
    click.echo("Ctrl-C stops the cluster and keeps its data.")
