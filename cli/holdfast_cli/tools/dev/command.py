"""`holdfast dev`: runs a whole cluster on this machine, for development and tests."""

from __future__ import annotations

import secrets
import signal
import tempfile
from contextlib import ExitStack
from pathlib import Path

import click

from holdfast_cli.commands import WORDS, CommandError, Options, note, output_option, run, subcommand
from holdfast_cli.output import count_text, parse_bytes
from holdfast_cli.server import requirements
from holdfast_cli.tools.dev import chaos as dev_chaos
from holdfast_cli.tools.dev import layout as dev_layout
from holdfast_cli.tools.dev import mosquitto, namespaces, ports, running, signals
from holdfast_cli.tools.dev import program as dev_program
from holdfast_cli.tools.dev import security as dev_security
from holdfast_cli.tools.dev import worker as dev_worker
from holdfast_cli.tools.dev.layout import BROKER_OFFSET, RequestedShape, Shape
from holdfast_cli.tools.fleet import simulate

FLEET_DEVICES = 1000
FOLDER = Path(".holdfast")
CHAOS_NODES_MIN = 3

EXAMPLES = """
# Start three nodes with one shard and data in ./.holdfast; Ctrl-C stops them
$ holdfast dev

# Run your tests against a throwaway cluster
$ holdfast dev -- go test -count=1 ./...

# Run your tests while nodes are killed and paused, and shards are split
$ holdfast dev --chaos -- pytest

# Create two namespaces before the tests start
$ holdfast dev --namespace shop --namespace 'fleet --noevict --hashed' -- pytest

# Use six shards, other ports and another data directory
$ holdfast dev --shards 6 --data ./six --base-port 8400

# Turn on TLS and access control; this prints the administrator's token once
$ holdfast dev --secure --data ./secure

# Add 5000 simulated devices, then open the address that it prints
$ holdfast dev --fleet 5000

# Let the simulated devices connect over MQTT, through Mosquitto and the bridge
$ holdfast dev --fleet --mqtt

# Choose the keys at which the shards start
$ holdfast dev --split-at device/5 --split-at user/ --data ./cut
"""


def register(root: click.Group) -> None:
    subcommand(root, "dev", EXAMPLES)(dev)


@click.option("--nodes", type=click.IntRange(1, dev_layout.NODES_MAX), help="Number of nodes. Default: 3.")
@click.option(
    "--shards", type=click.IntRange(1, dev_layout.SHARDS_MAX),
    help="Number of shards. Keys that start with digits and lowercase letters are spread evenly over them."
    " Default: 1.",
)  # fmt: skip
@click.option(
    "--split-at", multiple=True, metavar="KEY", help="Start a new shard at this key. May be repeated."
)
@click.option(
    "--namespace", "namespace_values", multiple=True, metavar="'NAME [OPTIONS]'",
    help="Create this namespace at the start, unless it exists. OPTIONS are the settings of `holdfast"
    " namespace create`. May be repeated.",
)  # fmt: skip
@click.option(
    "--ready-port", type=click.IntRange(1, 65_535),
    help="Open this port once the cluster and its namespaces are ready, and serve /readyz on it.",
)  # fmt: skip
@click.option(
    "--base-port", type=click.IntRange(1, 55_000),
    help="Node i (counting from 0) listens on this port + i for clients, + 100 + i for HTTP, + 300 + i for"
    " devices and + 10000 + i for the other nodes. Default: 7400, or free ports with COMMAND.",
)  # fmt: skip
@click.option(
    "--all-interfaces", is_flag=True,
    help="Accept clients on all interfaces instead of only 127.0.0.1, which is necessary in a container."
    " Without --secure, anyone who can reach the machine can read and change everything.",
)  # fmt: skip
@click.option(
    "--data", "folder", type=click.Path(path_type=Path, file_okay=False),
    help=f"Directory for data, configuration and logs. A later start reuses them. Default: {FOLDER}, or a"
    " temporary one with COMMAND.",
)  # fmt: skip
@click.option(
    "--secure", is_flag=True, help="Use TLS and turn access control on. Later starts keep this setting."
)
@click.option(
    "--fleet", "devices", type=click.IntRange(1, simulate.DEVICES_MAX), metavar="[N]",
    is_flag=False, flag_value=FLEET_DEVICES,
    help=f"Also run `holdfast simulate-devices`, with N devices. Default: {FLEET_DEVICES}."
    " Not with --secure.",
)  # fmt: skip
@click.option(
    "--mqtt", "has_broker", is_flag=True,
    help=f"Also run Mosquitto, on the base port + {BROKER_OFFSET}, and a bridge to the namespace fleet.",
)  # fmt: skip
@click.option(
    "--chaos", "has_chaos", is_flag=True,
    help="Kill and pause nodes, and split and merge shards, one fault at a time. Prints what it did and"
    " when.",
)  # fmt: skip
@click.option(
    "--seed", type=click.IntRange(0, 2**32), help="Random seed for the faults of --chaos. Default: random."
)
@click.argument("command", nargs=-1, metavar="[-- COMMAND...]")
@output_option
def dev(
    options: Options,
    nodes: int | None,
    shards: int | None,
    split_at: tuple[str, ...],
    namespace_values: tuple[str, ...],
    ready_port: int | None,
    base_port: int | None,
    all_interfaces: bool,
    folder: Path | None,
    secure: bool,
    devices: int | None,
    has_broker: bool,
    has_chaos: bool,
    seed: int | None,
    command: tuple[str, ...],
) -> None:
    """Runs a local cluster, until Ctrl-C or for one command.

    It prints the address of the console, and the same port serves JSON over HTTP. The number of nodes and the
    initial shards are fixed at the first start. A node that dies is restarted, and a worker is started as
    soon as there is a job.

    With COMMAND, it starts a throwaway cluster on free ports, runs the command with HOLDFAST_ENDPOINTS set,
    removes the cluster, and exits with the command's status.
    """
    requirements.check()
    if seed is not None and not has_chaos:
        raise click.UsageError("--seed only applies to --chaos: add --chaos")
    if not command and "--" in click.get_current_context().meta.get(WORDS, ()):
        raise click.UsageError("there is no command after --")
    requests = namespaces.parse(namespace_values)
    program = dev_program.Program(command) if command else None
    is_throwaway = program is not None and folder is None
    with signals.raising_exit(), ExitStack() as stack:
        if is_throwaway:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-dev-")))
        folder = folder or FOLDER
        stack.enter_context(dev_layout.locked(folder))
        splits = tuple(parse_bytes(text) for text in split_at)
        shape = dev_layout.resolve_shape(folder, RequestedShape(nodes, shards, splits, base_port, secure))
        if all_interfaces:
            shape = shape._replace(listen=dev_layout.ALL_INTERFACES)
        if program and base_port is None:
            free = stack.enter_context(ports.free_base_port(shape))
            shape = shape._replace(base_port=free, later_base_port=shape.base_port)
        _check(shape, devices, has_broker=has_broker, has_chaos=has_chaos)
        broker = _start_broker(stack, folder, shape) if has_broker else None
        _write_files(folder, shape)
        where = f"at {shape.endpoints}" if is_throwaway else f"with data in {folder}"
        note(f"starting {count_text(len(shape.node_ids()), 'node')} {where} ...")
        chaos = _plan_chaos(seed, is_live=program is None) if has_chaos else None
        cluster = running.Run(
            folder,
            shape,
            is_throwaway,
            options.is_json,
            devices,
            broker,
            chaos,
            program,
            requests,
            ready_port,
        )
        run(cluster.run_until_stopped())
    _exit_like_the_command(cluster)


def _exit_like_the_command(cluster: running.Run) -> None:
    program = cluster.program
    if program is None:
        note("stopped")
        return
    if program.status is None:
        note("interrupted before the command had started")
    elif cluster.chaos:
        note(cluster.chaos.summary())
    if program.died_of_ctrl_c or (program.status is None and cluster.ending_signal == signal.SIGINT):
        signals.die_of_ctrl_c()
    click.get_current_context().exit(
        128 + cluster.ending_signal if program.status is None else program.status
    )


def _check(shape: Shape, devices: int | None, *, has_broker: bool, has_chaos: bool) -> None:
    """Raises an error if the options contradict each other, or a port is in use."""
    if shape.base_port + dev_layout.PEER_OFFSET + shape.nodes > 65_535:
        raise CommandError(
            f"--base-port {shape.base_port} is too high: the nodes also need ports"
            f" {dev_layout.PEER_OFFSET} above it"
        )
    if devices and shape.secure:
        raise click.UsageError(
            "with access control on, leave out --fleet and run `holdfast simulate-devices` with the token"
        )
    if has_broker and shape.secure:
        raise click.UsageError(
            "the broker of --mqtt accepts any client, so it cannot be combined with --secure"
        )
    if has_broker and (devices or 0) > simulate.MQTT_DEVICES_MAX:
        raise click.UsageError(
            f"with --mqtt, --fleet may be at most {simulate.MQTT_DEVICES_MAX}, not {devices}"
        )
    if has_chaos and len(shape.node_ids()) < CHAOS_NODES_MIN:
        raise click.UsageError(
            f"--chaos needs at least {CHAOS_NODES_MIN} nodes, not {len(shape.node_ids())}: a majority must"
            " stay up while one is down"
        )
    if taken := dev_layout.ports_in_use(shape):
        raise CommandError(f"addresses in use: {', '.join(taken)}; choose another --base-port")


def _start_broker(stack: ExitStack, folder: Path, shape: Shape) -> mosquitto.Mosquitto:
    port = shape.base_port + BROKER_OFFSET
    try:
        return stack.enter_context(mosquitto.Mosquitto(folder.absolute() / running.BROKER_FOLDER, port=port))
    except RuntimeError as error:
        raise CommandError(str(error)) from None
    except OSError as error:
        raise CommandError(f"no broker can start on port {port}: {error}") from None


def _write_files(folder: Path, shape: Shape) -> None:
    dev_layout.write(folder, shape)
    dev_worker.write_config(folder)
    if shape.secure:
        dev_security.make_certificates(folder)


def _plan_chaos(seed: int | None, *, is_live: bool) -> dev_chaos.Chaos:
    """Creates the fault injector and prints its seed.

    With `is_live`, each fault is printed when it ends. That is off when a command runs, so as not to
    interrupt its output.
    """
    seed = secrets.randbelow(1_000_000) if seed is None else seed
    note(f"chaos: seed {seed}")
    return dev_chaos.Chaos(seed, lambda fault: note(f"chaos: {fault}") if is_live else None)
