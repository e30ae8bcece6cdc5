"""Prints the welcome message of `holdfast dev` when its cluster is ready."""

from __future__ import annotations

import shlex
import shutil
import sysconfig
from pathlib import Path

import click
from holdfast._shared import host_port

from holdfast_cli.output import bytes_text, print_json_line
from holdfast_cli.tools.dev import layout as dev_layout
from holdfast_cli.tools.dev.layout import Shape


def print_json(shape: Shape, secrets: dict[str, str | None]) -> None:
    """Prints the cluster's addresses as one line of JSON.

    `secrets` holds the `tls_ca` and `token` of a secure cluster.
    """
    nodes = [{"id": n, "address": shape.address(n), "http": shape.http(n)} for n in shape.node_ids()]
    fields = {"cluster_id": shape.cluster_id, "nodes": nodes, "shards": len(shape.splits) + 1}
    print_json_line({**fields, "console": _console(shape), **secrets})


def _console(shape: Shape) -> str:
    return f"{'https' if shape.secure else 'http'}://{shape.address(shape.first)}/"


def _print_nodes(folder: Path, shape: Shape) -> None:
    scheme = "https" if shape.secure else "http"
    for node in shape.node_ids():
        log = dev_layout.node_home(folder, node) / "log"
        click.echo(
            f"  node {node}  gRPC {shape.address(node)}  HTTP {scheme}://{shape.http(node)}/metrics"
            f"  device port {shape.device_port(node)}  log {log}"
        )


def print_text(folder: Path, shape: Shape, secrets: dict[str, str | None]) -> None:
    """Prints the cluster's addresses and some commands to try."""
    # With --all-interfaces, the reader is usually outside a container that publishes only the first port.
    is_local = shape.listen == dev_layout.HOST
    click.echo(f"cluster {shape.cluster_id} is ready")
    if is_local:
        _print_nodes(folder, shape)
    else:
        port = host_port.port(shape.address(shape.first))
        click.echo(f"  clients need only port {port}, which is open on all interfaces")
        click.echo("  if you reach it by another host name or port, use that in the addresses below")
        click.echo(f"  logs: {folder}/node-*/log")
    if shape.splits:
        click.echo(f"  {len(shape.splits) + 1} shards, split at {', '.join(map(bytes_text, shape.splits))}")
    click.echo(f"open the console: {_console(shape)}")
    click.echo("try in another terminal:")
    scripts = Path(sysconfig.get_path("scripts"))
    if shutil.which("holdfast") is None and (scripts / "holdfast").exists():  # as after `make demo`
        click.echo(f"  export PATH={shlex.quote(str(scripts))}:$PATH")
    if shape.base_port != 7400:
        click.echo(
            f"  export HOLDFAST_ENDPOINTS={shape.endpoints if is_local else shape.address(shape.first)}"
        )
    if secrets:
        socket = shlex.quote(f"unix:{dev_layout.node_home(folder, shape.first) / 'data/admin.sock'}")
        another = f"$(holdfast token create admin --endpoints {socket})"
        click.echo(f"  export HOLDFAST_TLS_CA={shlex.quote(str(secrets['tls_ca']))}")
        click.echo(f"  export HOLDFAST_TOKEN={secrets['token'] or another}")
    reader = shape.address(shape.node_ids()[-1] if is_local else shape.first)
    click.echo("  holdfast put greeting hello -n default")
    click.echo(f"  holdfast get greeting -n default --endpoints {reader}")
    click.echo("  holdfast cluster status")
    if is_local and len(shape.node_ids()) >= 3:  # the others are a majority
        lock = shlex.quote(str(dev_layout.node_home(folder.absolute(), shape.node_ids()[1]) / "data/LOCK"))
        click.echo(
            "to see a failover, kill a node that the Shards page shows as a leader; it will be restarted:"
        )
        click.echo(f"  kill -9 $(cat {lock})")
    click.echo("Ctrl-C stops the cluster and keeps its data.")
