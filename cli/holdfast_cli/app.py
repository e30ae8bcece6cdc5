"""The root command `holdfast`, and the table of its commands.

A command's module loads when the command is used. The table therefore repeats the first sentence of each
command's help; a test compares them.

The commands are verbs on nouns, as in kubectl and etcdctl.
"""

from __future__ import annotations

import sys
import textwrap
from collections.abc import Sequence
from types import ModuleType
from typing import Any

import click
import holdfast
from click.shell_completion import CompletionItem

from holdfast_cli import completion, context, failures
from holdfast_cli.access import auth, history, role, token, user
from holdfast_cli.admin import cluster, node, plan, shard
from holdfast_cli.backup import command as backup
from holdfast_cli.certs import command as certs
from holdfast_cli.commands import (
    EXIT_ERROR,
    WORDS,
    CommandError,
    CommandGroup,
    InterruptedCommandError,
    cluster_options,
)
from holdfast_cli.consumers import command as consumer
from holdfast_cli.data import delete, get, keys, load, sample_settings, scan, txn, watch
from holdfast_cli.devices import command as device
from holdfast_cli.follow import command as follow
from holdfast_cli.groups import command as device_group
from holdfast_cli.jobs import job, worker
from holdfast_cli.mirror import command as mirror
from holdfast_cli.mqtt import command as mqtt
from holdfast_cli.namespace import command as namespace
from holdfast_cli.recovery import command as recover
from holdfast_cli.rollouts import command as rollout
from holdfast_cli.server import serve, wal
from holdfast_cli.shell import command as shell
from holdfast_cli.tools.bench import command as bench
from holdfast_cli.tools.dev import command as dev
from holdfast_cli.tools.fleet import simulate
from holdfast_cli.warm import command as warm
from holdfast_cli.write_behind import command as write_behind

EXAMPLES = """
# Start three nodes on this machine, with their console at http://127.0.0.1:7400/
$ holdfast dev

# Write a key and read it back
$ holdfast put device/17/brightness 80
$ holdfast get device/17/brightness

# List the shards and their leaders
$ holdfast shard list
"""

# Maps each heading of `holdfast --help` to its commands, and each command to the module that registers it and
# to its summary line.
GROUPS: dict[str, dict[str, tuple[ModuleType, str]]] = {
    "For everybody": {
        "dev": (dev, "Runs a local cluster, until Ctrl-C or for one command."),
        "context": (context, "Manages contexts: saved connection settings for clusters."),
        "shell": (shell, "Runs commands interactively, over one connection."),
        "completion": (completion, "Prints the completion script for a shell."),
    },
    "For application developers": {
        "get": (get, "Reads a key."),
        "put": (keys, "Writes a key."),
        "del": (delete, "Deletes a key or a range of keys."),
        "cas": (keys, "Writes a key if its revision matches (compare-and-set)."),
        "incr": (keys, "Increments a counter and prints the result."),
        "touch": (keys, "Changes the TTL (time to live) of a key."),
        "scan": (scan, "Lists keys in order, with their values."),
        "txn": (txn, "Runs a transaction described in a JSON file."),
        "watch": (watch, "Prints changes to keys as they happen."),
        "history": (history, "Shows who changed a key, when, and its old and new values."),
        "load": (load, "Loads keys from a file or from a running Redis."),
        "warm": (warm, "Warms the cache from a database, a file or a cluster."),
        "sample-settings": (sample_settings, "Generates sample data for `load`."),
        "follow": (follow, "Keeps devices or cached keys in step with a table."),
        "consumer": (consumer, "Manages consumers and reads their change queues."),
        "write-behind": (write_behind, "Stores keys in a database table, in the background."),
        "bench": (bench, "Measures the throughput and latency of the cluster."),
    },
    "For fleet operators": {
        "device": (device, "Shows and changes device settings."),
        "group": (device_group, "Gives groups of devices their default settings."),
        "rollout": (rollout, "Changes the settings of many devices in stages."),
        "mqtt": (mqtt, "Bridges devices to an MQTT broker, with AWS shadow topics."),
        "simulate-devices": (simulate, "Simulates a fleet of devices."),
    },
    "For cluster operators": {
        "serve": (serve, "Runs one or more nodes until SIGTERM or Ctrl-C."),
        "cluster": (cluster, "Sets up, inspects and checks the cluster."),
        "node": (node, "Lists and changes the nodes of the cluster."),
        "namespace": (namespace, "Manages namespaces and their policies."),
        "shard": (shard, "Lists, splits, merges and moves shards."),
        "plan": (plan, "Tracks splits, merges and moves; controls the planner."),
        "worker": (worker, "Runs jobs, such as write-behind, until SIGTERM or Ctrl-C."),
        "job": (job, "Lists, pauses and deletes the jobs that workers run."),
        "backup": (backup, "Creates, verifies and restores backups."),
        "mirror": (mirror, "Mirrors namespaces from a cluster in another region."),
        "recover": (recover, "Recovers a cluster that has permanently lost its quorum."),
        "wal": (wal, "Reads the write-ahead log (WAL) of a node."),
    },
    "For security administrators": {
        "certs": (certs, "Issues and revokes TLS certificates."),
        "auth": (auth, "Turns access control on or off, and shows who you are."),
        "user": (user, "Manages users and their roles."),
        "role": (role, "Manages roles and their permissions (RBAC)."),
        "token": (token, "Manages API tokens."),
    },
}
COMMANDS = {name: entry for group in GROUPS.values() for name, entry in group.items()}
# Former names that still work, and their modules. No help page, completion or suggestion offers them.
HIDDEN = {"op": plan}


class Root(CommandGroup):
    """The root group. It loads each command's module on first use, as click's docs describe."""

    def main(
        self, args: Sequence[str] | None = None, prog_name: str | None = None,
        complete_var: str | None = None, standalone_mode: bool = True, **extra: Any,
    ) -> Any:  # fmt: skip
        """Runs a command line. Failures are printed, and end the process with the documented exit code."""
        words = sys.argv[1:] if args is None else list(args)
        if not standalone_mode:
            return super().main(words, prog_name, complete_var, standalone_mode=False, **extra)
        try:
            code = super().main(words, prog_name, complete_var, standalone_mode=False, **extra)
            if sys.stdout is not None:  # it is None if the caller has closed it
                sys.stdout.flush()  # fails if the disk is full
        except click.Abort:
            failure: click.ClickException = InterruptedCommandError("aborted")
        except click.ClickException as raised:
            failure = raised
        except BrokenPipeError:
            sys.exit(EXIT_ERROR)
        except OSError as raised:
            failure = failures.unexpected(raised)
        except ModuleNotFoundError as raised:
            if raised.name != "fcntl":
                raise
            failure = CommandError("this system cannot lock a data directory: run it on the node's machine")
        else:
            sys.exit(code)
        failures.report(failure, as_json=failures.asks_for_json(words))
        sys.exit(failure.exit_code)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parses the arguments, and saves the original words so that suggestions can quote them."""
        ctx.meta[WORDS] = tuple(args)
        return super().parse_args(ctx, args)

    def list_commands(self, _ctx: click.Context) -> list[str]:
        """Returns all command names in alphabetical order, including the hidden ones."""
        return sorted([*COMMANDS, *HIDDEN])

    def get_command(self, _ctx: click.Context, name: str) -> click.Command | None:
        """Loads and returns the named command, or returns None if there is no such command."""
        module = COMMANDS[name][0] if name in COMMANDS else HIDDEN.get(name)
        if module is not None and name not in self.commands:
            module.register(self)
        return self.commands.get(name)

    def format_commands(self, _ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Writes the list of commands, grouped by audience, without loading any of them."""
        width = max(map(len, COMMANDS))
        for heading, group in GROUPS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), text) for name, (_, text) in group.items()])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Completes the name of a command or an option, without loading any command."""
        names = (name for name in sorted(COMMANDS) if name.startswith(incomplete))
        options = click.Command.shell_complete(self, ctx, incomplete)
        return [*(CompletionItem(name, help=COMMANDS[name][1]) for name in names), *options]


def _print_version(ctx: click.Context, _option: click.Parameter, requested: bool) -> None:
    if requested and not ctx.resilient_parsing:
        click.echo(f"holdfast, version {holdfast.__version__}")
        ctx.exit()


@click.group("holdfast", cls=Root)
@click.option(
    "--version", is_flag=True, expose_value=False, is_eager=True, callback=_print_version,
    help="Show the version and exit.",
)  # fmt: skip
@cluster_options
def root() -> None:
    """Reads and writes keys in a Holdfast cluster, and operates the cluster.

    Results go to stdout, and everything else goes to stderr. Keys and values are text; write binary data as
    base64:...
    """


root.examples = textwrap.dedent(EXAMPLES).strip()
