"""Rules about imports that import-linter cannot express. ARCHITECTURE.md describes the layers."""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from fnmatch import fnmatch
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

from tests.repo.sources import imports, module_name, nodes, package_files

pytestmark = pytest.mark.slow

# Pure modules: no event loop, network, clock, randomness or files. They compute results from their arguments.
PURE = (
    "holdfast.types",
    "holdfast.keys",
    "holdfast.shardmap",
    "holdfast.token",
    "holdfast.errors",
    "holdfast._shared.documents.[!iw]*",  # `inputs` waits for what the others lack, and `walk` for shards
    "holdfast._shared.documents.writing",
    "holdfast._shared.documents.importing",
    "holdfast._shared.documents.intents",
    "holdfast._shared.host_port",
    "holdfast._shared.hosts",
    "holdfast._shared.retry",
    "holdfast._shared.link.liveness",
    "holdfast._shared.link.group_clocks",
    "holdfast_cli.tools.bench.timeline",
    "holdfast_cli.tools.bench.plan",
    "holdfast_cli.tools.bench.summary",
    "holdfast_cli.tools.bench.counts",
    "holdfast_cli.tools.bench.latencies",
    "holdfast_cli.tools.bench.zipf",
    "holdfast_cli.tools.fault_schedule",
    "holdfast_raft.errors",
    "holdfast_raft.state_machine",
    "holdfast_raft.transport.messages",
    "holdfast_raft.transport.round_codec",
    "holdfast_raft.status",
    "holdfast_raft.transport.base",
    "holdfast_raft.consensus.guard",
    "holdfast_raft.consensus.reads.barriers",
    "holdfast_raft.consensus.reads.read_index",
    "holdfast_raft.consensus.election",
    "holdfast_node.limits",
    "holdfast_node.node.shard_routing",
    "holdfast_node.shard.origin",
    "holdfast_node.shard.group_clock",
    "holdfast_node.quotas.memory",
    "holdfast_node.cache",
    "holdfast_node.cache.*",
    "holdfast_node.eviction.[!d]*",  # the driver logs the failure of a policy
    "holdfast_node.placement.[!cr]*",
    "holdfast_node.placement.cluster",
    "holdfast_node.placement.commands",
    "holdfast_node.placement.content",
    "holdfast_node.placement.plan_steps",
    "holdfast_node.placement.policies.replacement",
    "holdfast_node.placement.node_messages",
    "holdfast_node.requests.messages",
    "holdfast_node.requests.replica_choice",
    "holdfast_node.rpc.convert",
    "holdfast_node.rpc.placement.convert",
    "holdfast_chaos.checkers.append_list",
    "holdfast_chaos.checkers.availability",
    "holdfast_chaos.checkers.bank",
    "holdfast_chaos.cluster.links",
    "holdfast_chaos.checkers.counter",
    "holdfast_chaos.checkers.completion",
    "holdfast_chaos.reporting.drawing",
    "holdfast_chaos.checkers.ttl",
    "holdfast_chaos.plan.workload_generators",
    "holdfast_chaos.checkers.guarantees",
    "holdfast_chaos.record_check",
    "holdfast_chaos.fleets.*_judge",
    "holdfast_chaos.recovery.judge",
    "holdfast_chaos.regions.judge",
    "holdfast_chaos.write_behind.judge",
    "holdfast_chaos.history.key_writes",
    "holdfast_chaos.linearizability.checker",
    "holdfast_chaos.linearizability.model",
    "holdfast_chaos.history.operation",
    "holdfast_chaos.history.outcomes",
    "holdfast_chaos.history.record",
    "holdfast_chaos.checkers.replicas",
    "holdfast_chaos.reporting.report",
    "holdfast_chaos.plan.key_rotation",
    "holdfast_chaos.plan.schedule",
    "holdfast_chaos.linearizability.search",
    "holdfast_chaos.checkers.sets",
    "holdfast_chaos.checkers.services.site",
    "holdfast_chaos.history.key_access",
    "holdfast_chaos.reporting.timeline",
    "holdfast_chaos.linearizability.unit_model",
    "holdfast_chaos.checkers.values",
    "holdfast_chaos.verdict",
    "holdfast_chaos.checkers.watch_notes",
    "holdfast_chaos.checkers.watches",
)
IMPURE = {
    "asyncio", "datetime", "grpc", "io", "logging", "os", "pathlib", "random", "secrets", "selectors",
    "signal", "socket", "subprocess", "tempfile", "threading", "time", "uuid", "uvloop",
}  # fmt: skip

REAL_SYSTEM = re.compile(
    r"time\.(time|monotonic|perf_counter|clock_gettime|process_time|thread_time)(_ns)?"
    r"|datetime\.now|os\.(urandom|getpid)|secrets|uuid\.uuid[14]|socket\.create_server"
)
USES_THE_REAL_SYSTEM = (
    "holdfast._shared.system",
    # They wait for real threads, or serve grpcio and OpenTelemetry, which have their own.
    "holdfast._blocking.*",
    "holdfast._process.fork_locks",
    "holdfast._shared.network.lookups",
    "holdfast.patterns._locks.blocks",
    "holdfast_node.node.grpcio_channels",
    "holdfast_node.tracing.otlp",
    # They look after the real process.
    "holdfast._process.fork_guard",
    "holdfast.patterns._functions.running",  # it compares the process's start with the times of real files
    "holdfast_node.node.data_directory",
    "holdfast_node.process.host",
    # They make secrets.
    "holdfast_node.access.changes",
    "holdfast_node.network.certificates",
    "holdfast_node.node.forwarder",
)

# Library -> the modules that may import it.
STOPS_AT = {
    "pysyncobj": ("holdfast_raft.consensus.engine",),
    "prometheus_client": (
        "holdfast_worker.monitoring",
        "holdfast_node.monitoring.metrics",
        "holdfast.patterns._loading.metrics",
    ),
    "click": ("holdfast_cli", "holdfast_cli.*", "holdfast_chaos.cli", "holdfast_chaos.cli.*"),
    "rich": ("holdfast_cli", "holdfast_cli.*"),
    "jsonschema_rs": ("holdfast._shared.documents.schema.checking",),
    "msgspec": (
        "holdfast._shared.documents.exporting",
        "holdfast._shared.documents.writing",
        "holdfast_worker.*",
        "holdfast._shared.jobs.*",
        "holdfast._admin.jobs",
        "holdfast_cli.data.written_keys",
        "holdfast_cli.devices.carried_groups",
        "holdfast_cli.files.devices.formats",
        "holdfast_cli.jobs.*",
        "holdfast_cli.follow.job_file",
        "holdfast_cli.follow.managing",
        "holdfast_cli.follow.settings",
        "holdfast_cli.follow.trying",
        "holdfast_node.*",
        "holdfast._shared.documents.patches",
        "holdfast.patterns._values.annotated",
        "holdfast.patterns._values.rows",
        "holdfast.patterns._values.unloaded",
        "holdfast.patterns._values.typed",
        "holdfast.patterns._values.tagged",
    ),
    "pydantic": ("holdfast.patterns._values.typed",),
    "fsspec": ("holdfast_cli.backup.store",),
    "redis": ("holdfast_cli.files.redis.connections", "holdfast.django._lock"),
    "asgiref": ("holdfast.django._values", "holdfast.patterns._transactions.django_db"),
    "rdb": ("holdfast_cli.files.redis.snapshots",),
    "gevent": ("holdfast._process.green_threads",),
    "dns": ("holdfast._shared.network.lookups",),
    "h2": ("holdfast._shared.network.python_channel",),
    "paho": (
        "holdfast_worker.mqtt.connection",
        "holdfast_cli.tools.fleet.firmware",
        "holdfast_chaos.fleets.zoo_firmware",
    ),
    "h11": ("holdfast._shared.http.http1",),
    "opentelemetry": ("holdfast._session.tracing", "holdfast_node.tracing.otlp"),
    "ngh2": ("holdfast_node.network.http2",),
    "cryptography": (
        "holdfast_node.access.authorizer",
        "holdfast_cli.access.signing",
        "holdfast_cli.certs.authority",
        "holdfast_cli.backup.encryption",
    ),
    "prompt_toolkit": ("holdfast_cli.shell.*",),
    "uvloop": (
        "holdfast_cli.tools.bench.worker",  # if it is installed
        "holdfast_node.process.server",
        "holdfast_node.__main__",
        "holdfast_chaos.cli.campaigns",
        "holdfast_chaos.cli.harness",
        "holdfast_chaos.node.__main__",
    ),
    "grpc_reflection": ("holdfast_node.rpc.descriptors", "holdfast_node.rpc.reflection"),
    "grpc_health": (
        "holdfast_node.rpc.descriptors",
        "holdfast_node.rpc.health_service",
    ),
    # Message classes: these modules convert between them and our own types.
    "holdfast.v1": (
        "holdfast._near.devices",
        "holdfast_node.loading.*",
        "holdfast._session.streams.stream",
        "holdfast._session.table_wait",
        "holdfast_node.tables.*",
        "holdfast.watch",
        "holdfast._watch_relay",
        "holdfast._admin.*",
        "holdfast.admin.*",
        "holdfast._shared.device_rules",
        "holdfast._shared.device_values",
        "holdfast._shared.indexed_paths",
        "holdfast_node.node.indexes",
        "holdfast._shared.documents.*",
        "holdfast.devices.*",
        "holdfast.changes.*",
        "holdfast.groups.*",
        "holdfast.rollouts.*",
        "holdfast._shared.protocol.wire",
        "holdfast._shared.protocol.shard_messages",
        "holdfast._shared.network.revoked",  # only as types
        "holdfast._shared.network.transport_error",
        "holdfast_cli.admin.*",
        "holdfast_cli.namespace.*",
        "holdfast._shared.status.*",  # only as types
        "holdfast_cli.access.*",
        "holdfast_cli.lazy",
        "holdfast_node.process.waiting",
        "holdfast_cli.tools.dev.*",
        "holdfast_cli.backup.*",
        "holdfast_cli.recovery.*",
        "holdfast_cli.files.devices.*",
        "holdfast_cli.bulk.shard_reading",
        "holdfast_cli.devices.importing",
        "holdfast_cli.devices.merging",
        "holdfast_cli.devices.retiring",
        "holdfast_cli.follow.managing",
        "holdfast_cli.follow.settings",
        "holdfast_cli.warm.device_rows",
        "holdfast_cli.warm.device_warming",
        "holdfast._near.session",
        "holdfast_cli.mirror.*",
        "holdfast_worker.*",
        "holdfast_node.access.*",
        "holdfast_node.cache.encoding.columns",
        "holdfast_node.cache.encoding.commands",
        "holdfast_node.cache.encoding.operations",
        "holdfast_node.cache.encoding.plain",
        "holdfast_node.cache.group_rules",
        "holdfast_node.cache.mirror.steps",
        "holdfast_node.cache.op",
        "holdfast_node.cache.policy",
        "holdfast_node.rpc.*",
        "holdfast_node.requests.*",
        "holdfast_node.web.*",
        "holdfast_node.backup.*",
        "holdfast_node.devices.*",
        "holdfast_node.groups.*",
        "holdfast_node.jobs.*",
        "holdfast_node.mirror.*",
        "holdfast_node.queues.*",
        "holdfast_node.recovery.service",
        "holdfast_node.rollouts.*",
        "holdfast_node.status.*",
        "holdfast_node.node.forwarder",
        "holdfast_node.node.joining",
        "holdfast_node.node.moved_nodes",
        "holdfast_node.namespace_limits",
        "holdfast_node.placement.node_messages",
        "holdfast_chaos.cluster.admin",
        "holdfast_chaos.recovery.users",
        "holdfast_chaos.workloads.unary_calls",
    ),
    "holdfast_node.v1": (
        "holdfast_node.cache.encoding.commands",
        "holdfast_node.cache.encoding.operations",
        "holdfast_node.cache.encoding.page_chunks",
        "holdfast_node.cache.encoding.snapshot",
        "holdfast_node.placement.commands",
        "holdfast_node.placement.image",
        "holdfast_node.queues.service",
        "holdfast_node.recovery.*",
        "holdfast_node.requests.events",
        "holdfast_node.requests.peer_links",
        "holdfast_node.rollouts.*",
        "holdfast_node.rpc.*",
        "holdfast_node.placement.node_messages",
    ),
    "holdfast_raft.v1": (
        "holdfast_raft.transport.handshake_codec",
        "holdfast_raft.transport.codec",
        "holdfast_raft.transport.round_codec",
    ),
}


def matches(name: str, patterns: tuple[str, ...]) -> bool:
    return any(fnmatch(name, pattern) for pattern in patterns)


def brings(name: str, thing: str) -> bool:
    return name == thing or name.startswith(thing + ".")


@pytest.mark.parametrize("thing", sorted(STOPS_AT))
def test_a_library_is_only_imported_by_the_listed_modules(thing):
    """So it can be replaced or upgraded in one place."""
    strays = [
        module_name(path)
        for path in package_files()
        if any(brings(name, thing) for name in imports(path))
        and not matches(module_name(path), STOPS_AT[thing])
        and not brings(module_name(path), thing)
    ]

    assert strays == []


def acts(path: Path) -> set[str]:
    """The impure imports of a module. `random` is allowed if only the type `random.Random` is used."""
    found = {name.partition(".")[0] for name in imports(path)} & IMPURE
    found |= imports(path) & {"holdfast._shared.system"}
    uses = {
        node.attr
        for node in nodes(path)
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id == "random"
    }
    makes = any(
        isinstance(node, ast.Call) and ast.unparse(node.func) == "random.Random" for node in nodes(path)
    )
    return found - {"random"} if uses == {"Random"} and not makes else found


def test_pure_modules_only_import_pure_modules():
    """They import no event loop, network, clock, randomness or file access."""
    strays = {
        module_name(path): sorted(found)
        for path in package_files()
        if matches(module_name(path), PURE) and (found := acts(path))
    }

    assert strays == {}


def test_the_sdk_and_the_node_take_time_and_entropy_from_one_module():
    """A cluster in virtual time replaces them there. Any other source would keep a seed from replaying."""
    strays = {
        module_name(path): sorted(found)
        for path in package_files()
        if matches(module_name(path), ("holdfast.*", "holdfast_node.*"))
        and not matches(module_name(path), USES_THE_REAL_SYSTEM)
        and (found := {name for name in imports(path) | attributes(path) if REAL_SYSTEM.fullmatch(name)})
    }

    assert strays == {}


def attributes(path: Path) -> set[str]:
    return {ast.unparse(node) for node in nodes(path) if isinstance(node, ast.Attribute)}


def test_all_listed_pure_modules_exist():
    """Renaming a module must not remove it from the check."""
    names = [module_name(path) for path in package_files()]

    assert [pattern for pattern in PURE if not any(fnmatch(name, pattern) for name in names)] == []


def test_modules_of_a_folder_have_no_import_cycle():
    """Neither have its subfolders. So each can be understood with those that it imports."""
    names = {module_name(path): path for path in package_files()}
    below: dict[str, dict[str, set[str]]] = defaultdict(lambda: defaultdict(set))
    for name, path in names.items():
        for other in imports(path) & names.keys():
            here, there = name.split("."), other.split(".")
            shared = next((i for i, (a, b) in enumerate(zip(here, there, strict=False)) if a != b), None)
            if shared:
                below[".".join(here[:shared])][here[shared]].add(there[shared])

    circles = []
    for folder, graph in below.items():
        try:
            TopologicalSorter(graph).prepare()
        except CycleError as circle:
            circles.append((folder, circle.args[1]))

    assert circles == []
