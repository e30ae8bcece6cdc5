"""All configuration keys with type, default, limits and description.

The reference page is generated from `SETTINGS`.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

from holdfast_node.eviction.policies import POLICIES
from holdfast_node.limits import NODE_MEMORY_BYTES_MIN
from holdfast_node.namespace_limits import LIMIT_MAX, LIMITS_MIN

MIB = 1024 * 1024
LOG_LEVELS = ("debug", "info", "warning", "error")


class Setting(NamedTuple):
    """The definition of one configuration key.

    Attributes:
        name: The dotted name. A prefix such as "nodes[]." marks a key in a list of tables.
        default: The default value, or None if the key is required.
        text: The description for the reference page and for error messages.
        minimum, maximum: The range of an integer.
        choices: The allowed values of a string, or the words that are allowed in place of an integer.
        unit: The unit of a duration or size. Such an integer may also be written as "1.5s" or "64MiB".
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
        "Name of the cluster. The node refuses a data directory that belongs to another cluster. Required"
        " unless you set `join`.",
    ),
    Setting(
        "seeds",
        str,
        "",
        "Comma-separated gRPC addresses of the cluster's hosts. Use the same list on every host. An empty"
        " node joins the cluster through them and gets a new id, or waits until `holdfast cluster init`"
        " bootstraps it. Replaces `node`, `join`, `init`, `nodes` and `namespaces`.",
    ),
    Setting(
        "node",
        int,
        0,
        "Id of this node, which must be one of nodes[].id. Not allowed with `seeds` or `join`.",
        0,
        65_535,
    ),
    Setting(
        "join",
        str,
        "",
        "gRPC address (HOST:PORT) of any node in the cluster that this node should join. The cluster then"
        " provides `cluster_id`, `node`, `nodes` and `namespaces`.",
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
        "Listen address of the main port, HOST:PORT. It serves gRPC and, depending on `web.mode`, the"
        " console and JSON. [::]:PORT listens on all interfaces. 0.0.0.0:PORT listens on all IPv4 interfaces"
        " and on the IPv6 loopback address. Default: nodes[].address of this node.",
    ),
    Setting(
        "peer_port",
        int,
        0,
        "Port for traffic between nodes, on the host of `address`. Default: nodes[].peer_port of this node,"
        " or the gRPC port + 10000.",
        0,
        65_535,
    ),
    Setting(
        "direct",
        bool,
        True,
        "Whether to offer the Python SDK the direct path, a plain TCP protocol that is faster than gRPC.",
    ),
    Setting(
        "device_port",
        int,
        0,
        "A second gRPC port that serves only the service Devices. It sends keepalive pings rarely, and keeps"
        " other callers from waiting behind the fleet. Default: none.",
        0,
        65_535,
    ),
    Setting(
        "direct_port",
        int,
        0,
        "A separate port for the direct path, on the host of `address`. The node tells clients to use it."
        " Default: the gRPC port.",
        0,
        65_535,
    ),
    Setting(
        "shared_port",
        int,
        0,
        "An extra port for gRPC and JSON that all `processes` of the host share, so that connections are"
        " spread over them. It is never advertised to clients. Default: none.",
        0,
        65_535,
    ),
    Setting(
        "processes",
        int,
        1,
        "Number of nodes to run on this host, each using one core. The additional nodes join the first one,"
        " use the ports after its ports, and keep their data in subfolders of its data directory. `auto`"
        " chooses as many as the cores and memory allow at the first start.",
        1,
        64,
        choices=("auto",),
    ),
    Setting(
        "advertise",
        str,
        "",
        "Address at which others reach this node, HOST:PORT. Set it if that differs from the listen address,"
        " for example behind a port forwarder. Nodes listed in [[nodes]] use nodes[].address instead."
        " Default: `address`.",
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
        "insecure",
        bool,
        False,
        "Whether to allow plaintext connections with other machines. Anyone who can reach the node can then"
        " read and change everything.",
    ),
    Setting(
        "connections_max",
        int,
        100_000,
        "Maximum number of client connections over all ports. The node accepts fewer if its limit on open"
        " files requires that. Connections beyond the maximum are closed.",
        16,
        10_000_000,
    ),
    Setting(
        "memory_limit_bytes",
        int,
        0,
        "Maximum memory of the node or, with `processes`, of each node. The limits of its cgroup, its"
        " process and its machine always apply too. Default: only those limits.",
        NODE_MEMORY_BYTES_MIN,
        1 << 50,
        unit="bytes",
    ),
    Setting(
        "compare_interval_ms",
        int,
        60_000,
        "Minimum interval between consistency checks of the replicas of a group that this node leads. Large"
        " groups are checked less often. 0 disables the checks.",
        0,
        3_600_000,
        unit="ms",
    ),
    Setting(
        "slow_ms",
        int,
        100,
        "Threshold of the slow operation log: `holdfast cluster slow` and the console list operations that"
        " take at least this long. 0 disables the log.",
        0,
        600_000,
        unit="ms",
    ),
    Setting(
        "restore",
        bool,
        False,
        "Like `init`, but the new cluster serves clients only after `holdfast backup restore`. Set it on all"
        " nodes.",
    ),
    Setting(
        "join_token",
        str,
        "",
        "An administrator's API token. The node needs it to join a cluster that has access control enabled"
        " and does not require client certificates.",
    ),
    Setting("log_level", str, "info", "Minimum severity of log lines.", choices=LOG_LEVELS),
    Setting("log_format", str, "text", "Format of log lines.", choices=("text", "json")),
    Setting(
        "tls.cert_file",
        str,
        "",
        "Certificate of this node (PEM), followed by any intermediates. Setting it enables TLS.",
    ),
    Setting("tls.key_file", str, "", "Private key of that certificate (PEM), without a password."),
    Setting("tls.ca_file", str, "", "CA certificates (PEM) that sign the certificates of nodes and clients."),
    Setting(
        "tls.client_ca_file",
        str,
        "",
        "Separate CA certificates (PEM) for clients. If this is set, these CAs are trusted only for clients,"
        " and the CAs in tls.ca_file only for nodes.",
    ),
    Setting(
        "tls.mode",
        str,
        "require",
        "Lets you migrate a running cluster to TLS. `allow` accepts both TLS and plaintext, and connects to"
        " other nodes in plaintext. `prefer` accepts both, and connects with TLS. `require` uses only TLS.",
        choices=("allow", "prefer", "require"),
    ),
    Setting(
        "tls.require_client_cert",
        bool,
        True,
        "Whether clients, including browsers, must present a certificate from a trusted CA (mTLS). Enable"
        " access control before you turn this off, or anyone can read and change everything.",
    ),
    Setting(
        "tls.node_names",
        str,
        "holdfast-node,holdfast-node-{node}",
        "Comma-separated common names or DNS names that identify a certificate as a node's. `*` matches"
        " anything, and `{node}` matches the node's id.",
    ),
    Setting(
        "tls.connection_age_ms",
        int,
        86_400_000,
        "Maximum age of a client connection. The node then closes it, so that the client's certificate is"
        " checked again.",
        1000,
        20 * 86_400_000,
        unit="ms",
    ),
    Setting(
        "auth.open_metrics",
        bool,
        True,
        "Whether /metrics can be read without a monitor's API token while access control is enabled.",
    ),
    Setting(
        "auth.open_health",
        bool,
        True,
        "Whether the gRPC health service works without authentication while access control is enabled.",
    ),
    Setting(
        "auth.open_reflection",
        bool,
        False,
        "Whether gRPC reflection works without authentication while access control is enabled.",
    ),
    Setting(
        "web.mode",
        str,
        "auto",
        "Whether the main port serves the console and JSON over HTTP. `auto` serves them only while access"
        " control is enabled, and only to callers with an API token. `on` serves everyone who may use gRPC.",
        choices=("auto", "on", "off"),
    ),
    Setting(
        "web.hosts",
        str,
        "",
        "Comma-separated host names that HTTP requests may use to reach the node. `*.` matches one label. IP"
        " addresses, localhost, and the names in the node's address and certificate are always allowed.",
    ),
    Setting(
        "audit.file",
        str,
        "",
        "Path of the audit log. If you set it, administrative calls are recorded even while access control"
        " is disabled. Default: audit.jsonl in the data directory.",
    ),
    Setting(
        "audit.when_full",
        str,
        "continue",
        "Whether calls that must be audited continue or are refused while the audit log cannot be written.",
        choices=("continue", "refuse"),
    ),
    Setting(
        "audit.file_bytes_max",
        int,
        64 * MIB,
        "Size at which the audit log is rotated, by renaming it to FILE.1.",
        4096,
        MIB * MIB,
        unit="bytes",
    ),
    Setting(
        "audit.files_max", int, 8, "Number of audit log files to keep. The oldest is deleted.", 2, 10_000
    ),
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
        "Above this size of the WAL, groups write snapshots so that old segments can be deleted.",
        32 * MIB,
        MIB * MIB,
        unit="bytes",
    ),
    Setting("nodes[].id", int, None, "Id of the node. Never reused within a cluster.", 1, 65_535),
    Setting("nodes[].address", str, None, "The node's gRPC address, HOST:PORT."),
    Setting(
        "nodes[].http",
        str,
        "",
        "The node's address for probes and metrics, HOST:PORT. Default: the address that the node reports.",
    ),
    Setting(
        "nodes[].peer_port",
        int,
        0,
        "The node's port for traffic between nodes. Default: its gRPC port + 10000.",
        0,
        65_535,
    ),
    Setting("nodes[].zone", str, "", "The node's failure domain."),
    Setting("namespaces[].name", str, None, "Name of the namespace: at most 64 characters of [a-z0-9._-]."),
    Setting(
        "namespaces[].budget_bytes",
        int,
        256 * MIB,
        "Maximum size of each shard. A key counts as its length + the length of its value + 64 bytes.",
        MIB,
        MIB * MIB,
        unit="bytes",
    ),
    Setting(
        "namespaces[].eviction",
        str,
        "expiring",
        "Eviction policy of a full shard. `expiring` evicts only keys with a TTL, and `noevict` none.",
        choices=("expiring", "noevict", "clock", *POLICIES),
    ),
    Setting(
        "namespaces[].strict_ttl",
        bool,
        False,
        "If true, a read never returns a key that has expired according to the answering replica's clock.",
    ),
    Setting(
        "namespaces[].leases",
        bool,
        False,
        "Whether leaders serve linearizable reads under a read lease, which is faster but depends on clocks.",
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
            ("bytes", "Quota on the total size of the keys in all shards. It replaces budget_bytes."),
            ("keys", "Quota on the total number of keys in all shards."),
            ("operations_per_s", "Rate limit for the whole cluster, in operations per second."),
            ("bytes_per_s", "Rate limit for the whole cluster, in bytes per second."),
            ("watches", "Maximum number of open watches in the whole cluster."),
        )
    ),
    Setting(
        "namespaces[].splits",
        list,
        (),
        "Keys at which the namespace is split into shards, in ascending order. Write 'base64:...' for binary"
        " keys.",
    ),
)

ENVIRONMENT_PREFIX = "HOLDFAST_"


def environment_name(key: str) -> str:
    """Returns a key's environment variable: raft.heartbeat_ms -> HOLDFAST_RAFT_HEARTBEAT_MS."""
    return ENVIRONMENT_PREFIX + key.upper().replace(".", "_")


def settings_of(prefix: str) -> dict[str, Setting]:
    """Returns the settings of one table, keyed by their names within the table.

    Args:
        prefix: The table's prefix, such as "raft." or "nodes[].", or "" for the top level.
    """
    names = ((s.name.removeprefix(prefix), s) for s in SETTINGS if s.name.startswith(prefix))
    return {name: setting for name, setting in names if "." not in name}
