"""Runs one node: `python -m holdfast_node --config FILE`, or `--join ADDRESS ...` without a file.

Exit status: 0 after a normal shutdown, 1 if the node cannot start or continue (the reason is on standard
error), 2 for wrong usage, 71 without memory, 74 after a failure of the disk. HOLDFAST_* variables override
the file, and flags override both.

SIGTERM and SIGINT work from the first moment. Their handlers are installed before the server is imported,
because process 1 of a container has no default handlers. SIGHUP is ignored: tools send it to have logs and
certificates reloaded, and a node needs no signal for either.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import os
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from holdfast._redaction import redact

if TYPE_CHECKING:
    from holdfast_node.config import Config
    from holdfast_node.process.systemd import Reporter


_FLAGS = {
    "seeds": "gRPC addresses of the hosts of the cluster, separated by commas",
    "join": "gRPC address of any node of the cluster to join",
    "address": "listen address for gRPC, HOST:PORT",
    "advertise": "address under which others reach this node, HOST:PORT; default: --address",
    "http_address": "listen address for probes and metrics, HOST:PORT",
    "data_dir": "the data directory",
    "zone": "failure domain of this node",
    "peer_port": "port for the other nodes; default: the gRPC port + 10000",
    "shared_port": "a port on which all nodes of this host listen",
}

GC_OBJECTS = 10_000
"""The number of allocations minus deallocations that triggers a young collection."""
GC_YOUNG, GC_MIDDLE = 0, 2**31 - 1
"""How many collections of a generation trigger a collection of the next one.

A collection pauses the node for up to 0.5 us per object. The middle generation is therefore kept small, and
monitoring/young_garbage.py decides when to collect the oldest.
"""


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the node, or all nodes of this host, and returns the exit status."""
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, _stop_starting)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    while (spare := os.open(os.devnull, os.O_RDWR)) <= 2:  # libuv aborts if a socket gets fd 0, 1 or 2
        os.set_inheritable(spare, True)
    os.close(spare)
    options = _parser().parse_args(arguments)
    gc.disable()  # imports leave little garbage, and collections would take a fifth of their time
    # These imports take much of a second, so they come after the signal handlers are installed.
    from holdfast._shared import logs

    from holdfast_node.config import ConfigError, load, processes
    from holdfast_node.monitoring import heap_trim, memory
    from holdfast_node.process import host, host_size, systemd
    from holdfast_node.process.readiness import Stage
    from holdfast_node.process.server import StartRefusedError

    heap_trim.make_threads_small()
    gc.freeze()
    gc.enable()
    flags = {name: value for name, value in vars(options).items() if name not in ("config", "process")}
    reporter = None
    try:
        config = load(options.config, os.environ, flags)
        logs.set_up(config.log_level, config.log_format)
        memory.end_when_exhausted()
        arguments = sys.argv[1:] if arguments is None else arguments
        if not config.processes:
            fits = host_size.capacity(config)
            config = host_size.settle(config, fits, shares_certificate=host.shares_certificate(config))
        elif not options.process:
            config = host_size.include_existing_nodes(config)
        if config.processes > 1 or options.process:
            nodes = processes.of_host(config)
            if not options.process:
                return host.run(config, [*arguments, "--processes", str(config.processes)])
            host.end_with_parent()
            config = nodes[options.process - 1]
        reporter = systemd.reporter(options.process)
        _run(config, reporter)
    except (ConfigError, StartRefusedError) as error:
        print(redact(f"holdfast: {error}"), file=sys.stderr)  # noqa: T201 - the error message of the program
        (reporter or systemd.reporter(options.process)).report(Stage.FAILED, str(error))
        return 1
    return 0


def _stop_starting(_number: int, _frame: object) -> None:
    """Ends the process immediately while the node is starting. Later, `server.run` installs other handlers.

    The node serves no client yet, and a start survives a kill at any moment. So it can end here even while a
    long read blocks the event loop.
    """
    os.write(sys.stderr.fileno(), b"holdfast: stopped before it was ready\n")
    os._exit(0)


def _run(config: Config, reporter: Reporter) -> None:
    from holdfast_raft.platform import operating_system

    from holdfast_node.process.machine import Machine
    from holdfast_node.process.server import run

    operating_system.allow_many_files()  # for the connections of a fleet
    try:
        import uvloop
    except ImportError:  # not available on Windows; the default loop works, but is slower
        uvloop = None  # type: ignore[assignment]
    with asyncio.Runner(loop_factory=uvloop.new_event_loop if uvloop is not None else None) as runner:
        gc.disable()  # each collection would scan all loaded data again
        runner.run(run(config, ready=_tune_gc, machine=Machine(reporter=reporter)))


def _tune_gc() -> None:
    """Excludes everything loaded so far from garbage collection, and makes later collections rare.

    Objects of a frame are freed by reference counting. With the default thresholds, the search for cycles
    took a fifth of the CPU of a put.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(GC_OBJECTS, GC_YOUNG, GC_MIDDLE)
    gc.enable()


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        super().error(redact(message))


def _parser() -> argparse.ArgumentParser:
    parser = _Parser(prog="python -m holdfast_node", description="Runs one Holdfast node.")
    parser.add_argument("--config", type=Path, help="TOML file; see docs/reference/config.md")
    parser.add_argument(
        "--init", action="store_true", default=None,
        help="initialise an empty data directory; only for the first start",
    )  # fmt: skip
    for name, text in _FLAGS.items():
        parser.add_argument(f"--{name.replace('_', '-')}", help=text)
    parser.add_argument("--weight", type=int, help="relative share of data and leaders of a joining node")
    parser.add_argument("--processes", help="how many nodes run on this host, or auto")
    parser.add_argument("--process", type=int, help=argparse.SUPPRESS)  # this node's number; see host.py
    parser.add_argument(
        "--insecure",
        action="store_true",
        default=None,
        help="allow plaintext on addresses other than loopback",
    )
    parser.add_argument(
        "--restore", action="store_true", default=None, help="like --init, but wait for a restore"
    )
    for name in ("ca", "cert", "key"):
        parser.add_argument(f"--tls-{name}", dest=f"tls.{name}_file", metavar="FILE", help=f"tls.{name}_file")
    return parser


if __name__ == "__main__":
    sys.exit(main())
