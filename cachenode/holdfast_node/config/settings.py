"""All configuration keys with type, default, limits and description.

The reference page is generated from `SETTINGS`.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

from holdfast_node.eviction.policies import POLICIES
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.limits import NODE_MEMORY_BYTES_MIN
from holdfast_node.namespace_limits import LIMIT_MAX, LIMITS_MIN

MIB = 1024 * 1024
LOG_LEVELS = ("debug", "info", "warning", "error")


class Setting(NamedTuple):
    """One configuration key.

    Attributes:
        name: dotted name; "nodes[]." marks a key of a list of tables.
        default: None for a required key.
        text: description for the reference page and error messages.
        minimum, maximum: limits of integers.
        choices: the values of a text, or the words that an integer may also be.
        unit: of an integer that is a duration or a size, which may also be written as "1.5s" or "64MiB".
    """

    name: str
    kind: type
    default: object
    text: str
    minimum: int = 0
    maximum: int = 0
    choices: tuple[str, ...] = ()
    unit: Literal["", "ms", "bytes"] = ""


SETTINGS: tuple[Setting, ...] = (
    Setting(
        "cluster_id",
        str,
        "",
        "Name of the cluster. A data directory of another cluster is refused. Required, except with `join`.",
    ),
    Setting(
        "seeds",
        str,
        "",
        "gRPC addresses of the cluster's hosts, separated by commas; the same on all. An empty node joins"
        " through them under a new id, or waits for `holdfast cluster init`. It takes the place of node,"
        " join, init, nodes and namespaces.",
    ),
    Setting("node", int, 0, "Id of this node, one of nodes[].id. Not with `seeds` or `join`.", 0, 65_535),
    Setting(
        "join",
        str,
        "",
        "gRPC address of any node of the cluster to join, HOST:PORT. The cluster then provides cluster_id,"
        " node, nodes and namespaces.",
    ),
    Setting(
        "weight",
        int,
        100,
        "Relative share of data and leaders that a joining node gets.",
        0,
        10_000,
    ),
    Setting("data_dir", str, None, "Directory for the WAL, the snapshots and the identity of the node."),
    Setting(
        "address",
        str,
        "",
        "Listen address of the main port, HOST:PORT: for gRPC, and with `web.mode` for the console and JSON."
        " [::]:PORT is all interfaces. 0.0.0.0:PORT is all those of IPv4, and of IPv6 only the loopback"
        " address. Default: nodes[].address of this node.",
    ),
    Setting(
        "peer_port",
        int,
        0,
        "Port for the other nodes, on the host of `address`. Default: nodes[].peer_port of this node, or"
        " the gRPC port + 10000.",
        0,
        65_535,
    ),
    Setting(
        "direct", bool, True, "Whether to offer the Python SDK the direct path, which is faster than gRPC."
    ),
    Setting(
        "device_port",
        int,
        0,
        "A second gRPC port, for the service Devices alone. It pings rarely, and other callers do not"
        " wait behind the fleet on it. Default: none.",
        0,
        65_535,
    ),
    Setting(
        "direct_port",
        int,
        0,
        "A further port on the host of `address`, which clients are told to use for the direct path. Default:"
        " the gRPC port.",
        0,
        65_535,
    ),
    Setting(
        "shared_port",
        int,
        0,
        "A further port for gRPC and JSON, on which all `processes` of the host listen. Each connection goes"
        " to one of them. It is never advertised. Default: none.",
        0,
        65_535,
    ),
    Setting(
        "processes",
        int,
        1,
        "How many nodes run on this host, each on one core. The further ones join the first, use the ports"
        " that follow its ports, and keep their data in folders of its data directory. auto: as many as fit"
        " the cores and the memory at the first start.",
        1,
        64,
        choices=("auto",),
    ),
    Setting(
        "advertise",
        str,
        "",
        "Address under which others reach this node, HOST:PORT, if it differs from the listen address,"
        " for example behind a port forwarder. Listed nodes use nodes[].address. Default: address.",
    ),
    Setting(
        "http_address",
        str,
        "",
        "Listen address for probes and metrics, HOST:PORT. Default: nodes[].http of this node, or `address`"
        " with its port + 100.",
    ),
    Setting("zone", str, "", "Failure domain of this node. Default: nodes[].zone of this node."),
    Setting("init", bool, False, "Whether to initialise an empty data directory as a new node."),
    Setting(
        "initial_level",
        int,
        LEVEL_MAX,
        "Feature level of a new cluster; used only with `init`. Lower it to keep older releases usable.",
        0,
        LEVEL_MAX,
    ),
    Setting(
        "insecure",
        bool,
        False,
        "Whether to permit plaintext with other machines. Anyone who reaches the node can read and change"
        " everything.",
    ),
    Setting(
        "connections_max",
        int,
        100_000,
        "Maximum number of connections of clients, over all ports; fewer if the limit for open files requires"
        " it. Further ones are closed.",
        16,
        10_000_000,
    ),
    Setting(
        "memory_limit_bytes",
        int,
        0,
        "The most memory that the node may use; with `processes`, each of them. The limits of its control"
        " group, its process and its machine always apply as well. Default: only those.",
        NODE_MEMORY_BYTES_MIN,
        1 << 50,
        unit="bytes",
    ),
    Setting(
        "compare_interval_ms",
        int,
        60_000,
        "Least time between two comparisons of the replicas of a group that this node leads. Large data is"
        " compared less often. 0: never.",
        0,
        3_600_000,
        unit="ms",
    ),
    Setting(
        "slow_ms",
        int,
        100,
        "Operations that take at least this long are listed by `holdfast cluster slow` and the console."
        " 0: none are.",
        0,
        600_000,
        unit="ms",
    ),
    Setting(
        "restore",
        bool,
        False,
        "As `init`, but the new cluster serves only after `holdfast backup restore`. Set it on all nodes.",
    ),
    Setting(
        "join_token",
        str,
        "",
        "API token of an administrator, to join a cluster with rights that asks for no client certificates.",
    ),
    Setting("log_level", str, "info", "Minimum severity of log lines.", choices=LOG_LEVELS),
    Setting("log_format", str, "text", "Format of log lines.", choices=("text", "json")),
    Setting(
        "tls.cert_file", str, "", "Certificate of this node (PEM), then any intermediates. Turns TLS on."
    ),
    Setting("tls.key_file", str, "", "Its private key (PEM), without a password."),
    Setting("tls.ca_file", str, "", "The authorities (PEM) that sign the certificates of nodes and clients."),
    Setting(
        "tls.client_ca_file",
        str,
        "",
        "The authorities (PEM) of clients, if they have their own. They cannot issue nodes, and those of"
        " tls.ca_file then issue only nodes.",
    ),
    Setting(
        "tls.mode",
        str,
        "require",
        "For moving a running cluster to TLS: allow also accepts plaintext and uses it to dial other nodes;"
        " prefer also accepts plaintext.",
        choices=("allow", "prefer", "require"),
    ),
    Setting(
        "tls.require_client_cert",
        bool,
        True,
        "Whether clients, browsers included, need a certificate of these authorities. Turn rights on before"
        " you turn it off: otherwise anyone can read and change everything.",
    ),
    Setting(
        "tls.node_names",
        str,
        "holdfast-node,holdfast-node-{node}",
        "Common names or DNS names that make a certificate that of a node, separated by commas. `*` matches"
        " anything, `{node}` the id of the node.",
    ),
    Setting(
        "tls.connection_age_ms",
        int,
        86_400_000,
        "Age at which a client's connection is ended, so that its certificate is checked again.",
        1000,
        20 * 86_400_000,
        unit="ms",
    ),
    Setting("auth.open_metrics", bool, True, "With rights on: whether /metrics needs no token of a monitor."),
    Setting("auth.open_health", bool, True, "With rights on: whether the gRPC health service needs no user."),
    Setting("auth.open_reflection", bool, False, "With rights on: whether gRPC reflection needs no user."),
    Setting(
        "web.mode",
        str,
        "auto",
        "Whether the main port serves the console and JSON over HTTP. auto: only while rights are on, and"
        " only to callers with an API token. on: to all who may use gRPC.",
        choices=("auto", "on", "off"),
    ),
    Setting(
        "web.hosts",
        str,
        "",
        "Host names under which HTTP requests may reach the node, separated by commas; `*.` stands for"
        " one label. IP addresses, localhost, and the names in its address and certificate always work.",
    ),
    Setting(
        "audit.file",
        str,
        "",
        "The audit log. If it is set, administrative calls are recorded also while rights are off. Default:"
        " audit.jsonl in the data directory.",
    ),
    Setting(
        "audit.when_full",
        str,
        "continue",
        "What happens to calls that must be recorded while the audit log cannot be written.",
        choices=("continue", "refuse"),
    ),
    Setting(
        "audit.file_bytes_max",
        int,
        64 * MIB,
        "Size at which the file is renamed to FILE.1.",
        4096,
        MIB * MIB,
        unit="bytes",
    ),
    Setting("audit.files_max", int, 8, "How many files are kept. The oldest is deleted.", 2, 10_000),
    Setting("raft.election_min_ms", int, 300, "Minimum election timeout.", 50, 60_000, unit="ms"),
    Setting("raft.election_max_ms", int, 600, "Maximum election timeout.", 100, 120_000, unit="ms"),
    Setting(
        "raft.heartbeat_ms",
        int,
        75,
        "Interval between heartbeats; at most election_min_ms / 3.",
        5,
        20_000,
        unit="ms",
    ),
    # A record may fill a quarter of a segment, and the largest entry is slightly above 1 MiB.
    Setting("wal.segment_bytes", int, 64 * MIB, "Size of a WAL segment.", 8 * MIB, 1024 * MIB, unit="bytes"),
    Setting(
        "wal.total_bytes_max",
        int,
        1024 * MIB,
        "Maximum size of the WAL. Above it, groups write snapshots so that old segments can be deleted.",
        32 * MIB,
        MIB * MIB,
        unit="bytes",
    ),
    Setting("nodes[].id", int, None, "Id of the node. Never reused within a cluster.", 1, 65_535),
    Setting("nodes[].address", str, None, "Its gRPC address, HOST:PORT."),
    Setting(
        "nodes[].http",
        str,
        "",
        "Its address for probes and metrics, HOST:PORT. Default: the one that it reports.",
    ),
    Setting(
        "nodes[].peer_port", int, 0, "Its port for other nodes. Default: its gRPC port + 10000.", 0, 65_535
    ),
    Setting("nodes[].zone", str, "", "Its failure domain."),
    Setting("namespaces[].name", str, None, "Name, [a-z0-9._-], at most 64 characters."),
    Setting(
        "namespaces[].budget_bytes",
        int,
        256 * MIB,
        "Maximum size of a shard. A key counts as length of key + length of value + 64.",
        MIB,
        MIB * MIB,
        unit="bytes",
    ),
    Setting(
        "namespaces[].eviction",
        str,
        "clock",
        "The policy by which a full shard evicts keys, or noevict to refuse writes. A cluster that starts"
        " below feature level 4 uses clock in place of the other policies.",
        choices=("clock", "noevict", *POLICIES),
    ),
    Setting(
        "namespaces[].strict_ttl",
        bool,
        False,
        "Whether no read returns a key that has expired by the clock of the replica.",
    ),
    Setting(
        "namespaces[].leases",
        bool,
        False,
        "Whether leaders serve linearizable reads by a lease, which is faster but depends on clocks.",
    ),
    *(
        Setting(
            f"namespaces[].max_{name}",
            int,
            0,
            f"{text} Default: no limit.",
            getattr(LIMITS_MIN, name),
            LIMIT_MAX,
            unit="bytes" if name.startswith("bytes") else "",
        )
        for name, text in (
            ("bytes", "Size of the keys of all shards together. It takes the place of budget_bytes."),
            ("keys", "Number of keys of all shards together."),
            ("operations_per_s", "Operations a second in the cluster."),
            ("bytes_per_s", "Bytes a second in the cluster."),
            ("watches", "Open watches in the cluster."),
        )
    ),
    Setting(
        "namespaces[].splits",
        list,
        (),
        "Keys at which the namespace is cut into shards, ascending. Write 'base64:...' for binary keys.",
    ),
)

ENVIRONMENT_PREFIX = "HOLDFAST_"


def environment_name(key: str) -> str:
    """The variable that sets a key: raft.heartbeat_ms -> HOLDFAST_RAFT_HEARTBEAT_MS."""
    return ENVIRONMENT_PREFIX + key.upper().replace(".", "_")


def settings_of(prefix: str) -> dict[str, Setting]:
    """The settings of one table by their names in it. prefix: "raft.", "nodes[]."; "": above all tables."""
    names = ((s.name.removeprefix(prefix), s) for s in SETTINGS if s.name.startswith(prefix))
    return {name: setting for name, setting in names if "." not in name}
