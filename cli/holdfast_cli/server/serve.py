"""`holdfast serve`: runs one or more nodes. The node's code is imported only when the command runs."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from holdfast_cli.commands import Options, subcommand
from holdfast_cli.parameters import CountOrAuto
from holdfast_cli.server import requirements

EXAMPLES = """
# The systemd unit from `holdfast node install` runs this at every start, including the first
$ holdfast serve --config /etc/holdfast/node.toml

# Add a node to the `holdfast dev` cluster, without a configuration file
$ holdfast serve --join 127.0.0.1:7400 --address 127.0.0.1:7410 --data ./node-4
"""


def register(root: click.Group) -> None:
    subcommand(root, "serve", EXAMPLES)(serve)


@click.option(
    "--config", "file", type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="Configuration file (TOML), described in docs/reference/config.md. HOLDFAST_* environment variables"
    " override it.",
)  # fmt: skip
@click.option(
    "--seeds", metavar="ADDRESS[,...]", help="The hosts of the cluster that is named in `cluster_id`."
)
@click.option("--init", is_flag=True, help="Create the node's data directory. First start only.")
@click.option(
    "--restore", is_flag=True, help="Like --init, but do not serve until `holdfast backup restore` has run."
)
@click.option("--join", metavar="ADDRESS", help="Join the cluster of the node at HOST:PORT.")
@click.option("--address", metavar="ADDRESS", help="gRPC address, HOST:PORT.")
@click.option(
    "--advertise",
    metavar="ADDRESS",
    help="Address at which others reach the node, if it differs from --address.",
)
@click.option(
    "--http",
    metavar="ADDRESS",
    help="Address of /metrics, /healthz and /readyz. Default: the gRPC port + 100.",
)
@click.option("--data", type=click.Path(path_type=Path, file_okay=False), help="Data directory.")
@click.option("--zone", help="The node's zone (failure domain).")
@click.option(
    "--weight",
    type=click.IntRange(0, 10_000),
    help="The node's relative share of data and leaders. Default: 100.",
)
@click.option(
    "--peer-port",
    type=click.IntRange(1, 65_535),
    help="Port for traffic between nodes. Default: the gRPC port + 10000.",
)
@click.option(
    "--processes", type=CountOrAuto(64),
    help="Number of nodes to run, each using one core. auto runs as many as fit at the first start. Default:"
    " 1.",
)  # fmt: skip
@click.option(
    "--shared-port",
    type=click.IntRange(1, 65_535),
    help="An additional port on which all these nodes listen.",
)
@click.option("--tls-ca", metavar="FILE", help="The CAs that sign the certificates of nodes and clients.")
@click.option("--tls-cert", metavar="FILE", help="Certificate of this node.")
@click.option("--tls-key", metavar="FILE", help="Private key of that certificate.")
@click.option("--insecure", is_flag=True, help="Allow unencrypted connections with other machines.")
def serve(
    _options: Options,
    file: Path | None,
    seeds: str | None,
    init: bool,
    join: str | None,
    address: str | None,
    advertise: str | None,
    http: str | None,
    data: Path | None,
    zone: str | None,
    weight: int | None,
    peer_port: int | None,
    tls_ca: str | None,
    tls_cert: str | None,
    tls_key: str | None,
    insecure: bool,
    restore: bool,
    processes: int | str | None,
    shared_port: int | None,
) -> None:
    """Runs one or more nodes until SIGTERM or Ctrl-C.

    If the configuration has `seeds`, a node without data joins the cluster under a new id, or waits for
    `holdfast cluster init`. The id is stored in the data directory. --init, --restore and --join are only for
    configurations without `seeds`.

    The gRPC port also serves the console and JSON over HTTP, by default only while access control is on (see
    docs/operations/security.md). The OTEL_* environment variables turn tracing on (see
    docs/operations/monitoring.md).
    """
    if file is None and join is None and seeds is None:
        raise click.UsageError("give --config FILE, or --join ADDRESS with --address and --data")
    requirements.check_for_production()
    from holdfast_node.__main__ import main

    settings = {
        "--config": file, "--join": join, "--address": address, "--advertise": advertise,
        "--http-address": http, "--data-dir": data, "--zone": zone, "--weight": weight,
        "--peer-port": peer_port, "--tls-ca": tls_ca, "--tls-cert": tls_cert, "--tls-key": tls_key,
        "--processes": processes, "--shared-port": shared_port, "--seeds": seeds,
    }  # fmt: skip
    arguments = [text for name, value in settings.items() if value is not None for text in (name, str(value))]
    flags = {"--init": init, "--restore": restore, "--insecure": insecure}
    sys.exit(main([*arguments, *(name for name, is_given in flags.items() if is_given)]))
