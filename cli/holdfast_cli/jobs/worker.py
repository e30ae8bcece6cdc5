"""`holdfast worker`: runs a worker in this process."""

from __future__ import annotations

import importlib.util
from functools import partial
from pathlib import Path

import click
from holdfast._redaction import has_secret
from holdfast._shared import host_port
from holdfast._shared.distribution import install_command

from holdfast_cli.commands import CommandError, Options, endpoints_option, note, run, subcommand

EXAMPLES = """
# Run the jobs of the namespace shop that write to a database, which becomes the destination `default`
$ holdfast worker --database postgresql://shop@127.0.0.1/shop -n shop

# Read the destinations and their secrets from a file
$ holdfast worker --config worker.toml --endpoints 10.0.0.1:7400 --http 0.0.0.0:7600
"""
MODULES = ("sqlalchemy", "prometheus_client", "h11", "paho")


def register(root: click.Group) -> None:
    subcommand(root, "worker", EXAMPLES)(worker)


def _address(_ctx: click.Context, _parameter: click.Parameter, given: str | None) -> tuple[str, int] | None:
    if given is None:
        return None
    host, port = host_port.split(given)
    if not (host and port.isascii() and port.isdecimal() and len(port) <= 5 and int(port) < 1 << 16):
        raise click.BadParameter(f"{given!r} is not HOST:PORT")
    return host, int(port)


@click.option(
    "--config", "file", type=click.Path(path_type=Path, dir_okay=False),
    help="TOML file with destinations, described in docs/guide/workers.md. It is reloaded every second.",
)  # fmt: skip
@click.option(
    "--database", "databases", multiple=True, metavar="[NAME=]URL",
    help="Add a database as a destination. NAME defaults to `default`. May be repeated.",
)  # fmt: skip
@click.option(
    "--cluster", "clusters", multiple=True, metavar="[NAME=]HOST:PORT[,...]",
    help="Add another cluster as a destination, if it has access control off. May be repeated.",
)  # fmt: skip
@click.option(
    "--broker", "brokers", multiple=True, metavar="[NAME=]mqtt://HOST:PORT",
    help="Add an MQTT broker as a destination. May be repeated.",
)  # fmt: skip
@click.option(
    "-n", "--namespace", "namespaces", multiple=True, metavar="NAME",
    help="A namespace whose jobs may use the destinations of these three flags, or '*' for all. May be"
    " repeated. Default: the only one that the worker's user administers, or `default` without access"
    " control.",
)  # fmt: skip
@click.option(
    "--http", "--http-address", metavar="ADDRESS", callback=_address,
    help="Address of /metrics, /healthz and /readyz. Default: 127.0.0.1:7600, if it is free.",
)  # fmt: skip
@click.option(
    "--log-format", type=click.Choice(["text", "json"]), default="text", help="Log format. Default: text."
)
@endpoints_option
def worker(
    options: Options,
    file: Path | None,
    databases: tuple[str, ...],
    clusters: tuple[str, ...],
    brokers: tuple[str, ...],
    namespaces: tuple[str, ...],
    http: tuple[str, int] | None,
    log_format: str,
) -> None:
    """Runs jobs, such as write-behind, until SIGTERM or Ctrl-C.

    You can start any number of workers. Each job runs on one worker that has the job's destination, and fails
    over to another if that worker stops. A worker needs the `admin` permission on the namespaces of its jobs.
    """
    if options.is_shell:
        raise click.UsageError("a worker needs its own process: run it outside of the shell")
    if namespaces and not (databases or clusters or brokers):
        raise click.UsageError("-n goes with --database, --cluster or --broker: in a file, set `namespaces`")
    if any(importlib.util.find_spec(name) is None for name in MODULES):
        raise CommandError(f"the worker is not installed: {install_command('worker')}")
    from holdfast._shared import logs
    from holdfast_worker.config import Config, ConfigError, flag_table
    from holdfast_worker.main import run_until_signal
    from holdfast_worker.worker import WorkerProcess

    for flag, addresses in (("--database", databases), ("--broker", brokers)):
        if any(map(has_secret, addresses)):
            note(f"warning: other users of this machine can see a password in {flag}: use --config")
    given = {"url": databases, "endpoints": clusters, "broker": brokers}
    flags = [flag_table(key, each, namespaces) for key, addresses in given.items() for each in addresses]
    connect = partial(options.connect, options.endpoints, timeout_s=options.timeout_s, **options.credentials)
    try:
        config = Config(file, flags)
        logs.set_up("info", log_format, process="worker", hide=config.hide)
        run(run_until_signal(WorkerProcess(config, connect), http))
    except ConfigError as error:
        raise CommandError(str(error)) from None
