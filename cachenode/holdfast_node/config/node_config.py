"""The configuration of a node, validated from a parsed document.

First every key and value is checked by itself (names.py, values.py), then how they fit together. Each of the
two steps reports all problems that it finds. This module does not access the data directory or the network.
"""

from __future__ import annotations

import base64
import binascii
import itertools
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from holdfast._shared import host_port
from holdfast.keys import DEFAULT_NAMESPACE, KEY_BYTES_MAX, NAMESPACE

from holdfast_node.config.addresses import (
    check_grpc_address,
    check_reachable,
    default_http_address,
    is_loopback,
    is_wildcard,
    peer_address,
    split_address,
)
from holdfast_node.config.errors import ConfigError, ErrorCollector
from holdfast_node.config.names import LISTS, TABLES, is_table, unknown_key
from holdfast_node.config.settings import settings_of
from holdfast_node.config.values import checked
from holdfast_node.namespace_limits import NO_LIMITS, Limits

NODES_MAX = 64
SHARDS_MAX = 1024
BASE64_PREFIX = "base64:"

_FIRST = {"namespaces": [{"name": DEFAULT_NAMESPACE}]}
"""The initial namespaces of a cluster that is configured with `seeds`."""
_CLUSTER_ID = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._-]{0,62}[A-Za-z0-9])?\Z")


@dataclass(frozen=True, slots=True)
class NodeEntry:
    """One node of the cluster."""

    id: int
    address: str
    http: str
    zone: str
    peer_port: int = 0


@dataclass(frozen=True, slots=True)
class NamespaceConfig:
    """One namespace and its policy. It starts with len(splits) + 1 shards."""

    name: str
    budget_bytes: int
    eviction: str
    strict_ttl: bool
    splits: tuple[bytes, ...]
    limits: Limits = NO_LIMITS
    leases: bool = False


@dataclass(frozen=True, slots=True)
class TlsConfig:
    """The settings of the [tls] table."""

    cert_file: str
    key_file: str
    ca_file: str
    client_ca_file: str
    mode: str
    require_client_cert: bool
    node_names: tuple[str, ...]
    connection_age_ms: int


@dataclass(frozen=True, slots=True)
class AuditConfig:
    """The settings of the [audit] table.

    Attributes:
        always: Whether administrative calls are recorded even while access control is off.
    """

    file: Path
    always: bool
    when_full: str
    file_bytes_max: int
    files_max: int


@dataclass(frozen=True, slots=True)
class Config:
    """The validated configuration of a node. Create it with `load` or `from_mapping`."""

    cluster_id: str
    node: int
    join: str
    seeds: tuple[str, ...]  # sorted; if set, process/waiting.py fills in `node`, and `join` or `nodes`
    weight: int
    address: str
    advertise: str
    peer_port: int  # the port to listen on, or 0 for the default
    advertised_peer_port: int
    direct: bool
    direct_port: int  # 0 selects the default
    device_port: int  # 0 disables the port
    shared_port: int  # 0 disables the port
    processes: int  # 0 means "auto", until process/host_size.py has decided
    http_address: str
    zone: str
    data_dir: Path
    init: bool
    connections_max: int
    tls: TlsConfig | None
    compare_interval_ms: int
    slow_ms: int
    memory_limit_bytes: int
    restore: bool
    join_token: str = field(repr=False)
    open_metrics: bool
    open_health: bool
    open_reflection: bool
    web_mode: str
    web_hosts: tuple[str, ...]
    audit: AuditConfig
    log_level: str
    log_format: str
    election_min_ms: int
    election_max_ms: int
    heartbeat_ms: int
    wal_segment_bytes: int
    wal_total_bytes_max: int
    nodes: tuple[NodeEntry, ...]
    namespaces: tuple[NamespaceConfig, ...]
    bootstraps_with_access_control: bool = False  # not a setting; process/waiting.py decides it
    spread_over: tuple[str, ...] = ()  # not a setting; see `first_map.addresses_to_spread_over`

    @property
    def advertised_http(self) -> str:
        """The address at which others reach the HTTP port."""
        if not is_wildcard(self.http_address):
            return self.http_address
        return host_port.with_port(self.advertise, host_port.port(self.http_address))

    @property
    def tls_mode(self) -> str:
        """The TLS mode: off, allow, prefer or require."""
        return self.tls.mode if self.tls is not None else "off"

    def own_ports(self) -> list[int]:
        """Returns the ports on which only this node listens, starting with the main port."""
        addresses = (self.address, self.http_address, peer_address(self.address, self.peer_port))
        further = (self.direct_port if self.direct else 0, self.device_port)
        return [*(split_address("address", address)[1] for address in addresses), *filter(None, further)]

    def exposed(self) -> dict[str, str]:
        """Returns the addresses at which plaintext would cross a network, by setting name."""
        addresses = {f"nodes[{i}].address": entry.address for i, entry in enumerate(self.nodes)}
        addresses |= {key: getattr(self, key) for key in ("address", "advertise", "http_address", "join")}
        addresses |= {"seeds": next((seed for seed in self.seeds if not is_loopback(seed)), "")}
        is_plain = self.tls_mode != "require"
        return {
            key: address
            for key, address in addresses.items()
            if is_plain and address and not is_loopback(address)
        }

    @property
    def allows_remote_without_certificate(self) -> bool:
        """Whether other machines can connect without a certificate. Only access control then stops them."""
        if self.tls is None or self.tls.mode != "require":
            return bool(self.exposed())
        return not (
            self.tls.require_client_cert or (is_loopback(self.address) and is_loopback(self.advertise))
        )

    def namespace(self, name: str) -> NamespaceConfig | None:
        """Returns the namespace with this name, or None."""
        return next((entry for entry in self.namespaces if entry.name == name), None)


def from_mapping(raw: Mapping[str, Any]) -> Config:
    """Validates a parsed TOML document, and raises one ConfigError that lists all errors."""
    errors = ErrorCollector()
    top = _values("", "", {name: raw[name] for name in raw if name not in (*TABLES, *LISTS)}, errors)
    raft = _table(raw, "raft", errors)
    wal = _table(raw, "wal", errors)
    tls, auth, audit, web = (_table(raw, name, errors) for name in ("tls", "auth", "audit", "web"))
    nodes = [NodeEntry(**row) for row in _rows(raw, "nodes", errors) if len(row) == _FIELDS["nodes"]]
    namespaces = _namespaces(_rows(_FIRST if raw.get("seeds") else raw, "namespaces", errors), errors)
    for key in ("cluster_id",) if raw.get("seeds") else ("cluster_id", "node"):
        if not raw.get("join") and not top.get(key, "given but wrong"):
            errors.add(ConfigError(key, f"is required: {settings_of('')[key].text}"))
    errors.raise_all()

    own = _check_kind(top, raw, nodes, errors) or NodeEntry(0, "", "", "")
    errors.raise_all()

    address = top["address"] or own.address
    config = Config(
        cluster_id=top["cluster_id"],
        node=top["node"],
        join=top["join"],
        seeds=_seeds(top["seeds"]),
        weight=top["weight"],
        address=address,
        advertise=top["advertise"] or own.address or top["address"],
        peer_port=top["peer_port"] or own.peer_port,
        advertised_peer_port=own.peer_port or top["peer_port"],
        direct=top["direct"],
        direct_port=top["direct_port"],
        device_port=top["device_port"],
        shared_port=top["shared_port"],
        processes=0 if top["processes"] == "auto" else top["processes"],
        http_address=top["http_address"] or own.http or default_http_address(address),
        zone=top["zone"] or own.zone,
        data_dir=Path(top["data_dir"]).expanduser(),
        init=top["init"] or top["restore"],
        slow_ms=top["slow_ms"],
        compare_interval_ms=top["compare_interval_ms"],
        memory_limit_bytes=top["memory_limit_bytes"],
        restore=top["restore"],
        join_token=top["join_token"],
        **auth,
        web_mode=web["mode"],
        web_hosts=_web_hosts(web["hosts"], errors),
        audit=_audit(audit, top["data_dir"]),
        connections_max=top["connections_max"],
        tls=_tls(tls, errors) if raw.get("tls") else None,
        log_level=top["log_level"],
        log_format=top["log_format"],
        election_min_ms=raft["election_min_ms"],
        election_max_ms=raft["election_max_ms"],
        heartbeat_ms=raft["heartbeat_ms"],
        wal_segment_bytes=wal["segment_bytes"],
        wal_total_bytes_max=wal["total_bytes_max"],
        nodes=tuple(nodes),
        namespaces=namespaces,
    )
    _check_whole(config, errors)
    errors.raise_all()
    if not top["insecure"]:
        _check_encrypted(config)
    return config


# ---- keys and values --------------------------------------------------------------

_FIELDS = {name: len(settings_of(f"{name}[].")) for name in LISTS}


def _values(where: str, prefix: str, given: Mapping[str, Any], errors: ErrorCollector) -> dict[str, Any]:
    """Validates the values of one table, and returns the valid ones."""
    fields = settings_of(prefix)
    unknown = [name for name, value in given.items() if name not in fields or is_table(value)]
    values = {}
    for name in unknown:
        errors.add(unknown_key(where, name, given[name], fields))
    for name, setting in fields.items():
        if name not in unknown:
            with errors:
                values[name] = checked(where + name, given.get(name), setting)
    return values


def _table(raw: Mapping[str, Any], name: str, errors: ErrorCollector) -> dict[str, Any]:
    table = raw.get(name, {})
    with errors:
        if not isinstance(table, Mapping):
            raise ConfigError(name, f"must be a table [{name}]")
        return _values(f"{name}.", f"{name}.", table, errors)
    return {}


def _rows(raw: Mapping[str, Any], name: str, errors: ErrorCollector) -> list[dict[str, Any]]:
    rows = raw.get(name, [])
    with errors:
        if not isinstance(rows, list) or not all(isinstance(row, Mapping) for row in rows):
            raise ConfigError(name, f"must be tables: write [[{name}]] in double brackets above each of them")
        return [_values(f"{name}[{i}].", f"{name}[].", row, errors) for i, row in enumerate(rows)]
    return []


def _tls(values: dict[str, Any], errors: ErrorCollector) -> TlsConfig:
    for name in ("cert_file", "key_file", "ca_file"):
        if not values[name]:
            errors.add(ConfigError(f"tls.{name}", "is required for TLS; `holdfast certs` makes the files"))
    names = tuple(name.strip() for name in values.pop("node_names").split(","))
    return TlsConfig(node_names=names, **values)


def _audit(values: dict[str, Any], data_dir: str) -> AuditConfig:
    file = values.pop("file")
    return AuditConfig(Path(file or Path(data_dir, "audit.jsonl")).expanduser(), bool(file), **values)


def _namespaces(rows: list[dict[str, Any]], errors: ErrorCollector) -> tuple[NamespaceConfig, ...]:
    namespaces = []
    rows = rows or [_values("", "namespaces[].", {"name": DEFAULT_NAMESPACE}, errors)]
    for i, row in enumerate(rows):
        if len(row) < _FIELDS["namespaces"]:
            continue
        with errors:
            namespaces.append(_namespace(f"namespaces[{i}].", row))
    return tuple(namespaces)


def _namespace(where: str, row: dict[str, Any]) -> NamespaceConfig:
    if not NAMESPACE.match(row["name"]):
        raise ConfigError(
            f"{where}name",
            f"{row['name']!r} is not 1..64 of [a-z0-9._-], beginning and ending with [a-z0-9]",
        )
    splits = tuple(_split(f"{where}splits[{i}]", text) for i, text in enumerate(row.pop("splits")))
    if any(left >= right for left, right in itertools.pairwise(splits)):
        raise ConfigError(f"{where}splits", "must be in ascending order of their bytes, each once")
    limits = Limits(*(row.pop(f"max_{name}") for name in Limits._fields))
    return NamespaceConfig(splits=splits, limits=limits, **row)


def _split(key: str, text: object) -> bytes:
    if not isinstance(text, str):
        raise ConfigError(key, f"must be text, not {text!r}")
    if text.startswith(BASE64_PREFIX):
        try:
            cut = base64.b64decode(text.removeprefix(BASE64_PREFIX), validate=True)
        except (binascii.Error, ValueError) as error:
            raise ConfigError(key, f"is not base64: {error}") from None
    else:
        cut = text.encode()
    if not 1 <= len(cut) <= KEY_BYTES_MAX:
        raise ConfigError(key, f"must be 1..{KEY_BYTES_MAX} bytes, not {len(cut)}")
    return cut


# ---- relations --------------------------------------------------------------------


def _check_kind(
    top: Mapping[str, Any], raw: Mapping[str, Any], nodes: list[NodeEntry], errors: ErrorCollector
) -> NodeEntry | None:
    """Checks the settings by which the node finds its cluster. Returns its entry of [[nodes]], if any."""
    if top["seeds"]:
        _check_seeded(top, raw, errors)
    elif top["join"]:
        _check_joining(top, raw, errors)
    else:
        return _check_listed(top, nodes, errors)
    return None


def _seeds(text: str) -> tuple[str, ...]:
    return tuple(sorted(set(text.replace(",", " ").split())))


def _check_seeded(top: Mapping[str, Any], raw: Mapping[str, Any], errors: ErrorCollector) -> None:
    seeds = _seeds(top["seeds"])
    with errors:
        if not 1 <= len(seeds) <= NODES_MAX:
            raise ConfigError("seeds", f"must name 1..{NODES_MAX} addresses, not {len(seeds)}")
        for seed in seeds:
            check_reachable("seeds", seed)
    with errors:
        if not top["address"]:
            raise ConfigError("address", "is required with `seeds`: where this node will serve, HOST:PORT")
    for key in ("node", "join", "init", "restore", *LISTS):
        if raw.get(key) if key in LISTS else top[key]:
            message = (
                "cannot be combined with `seeds`: remove it. `holdfast cluster init` bootstraps the cluster"
            )
            errors.add(ConfigError(key, message))


def _check_listed(top: Mapping[str, Any], nodes: list[NodeEntry], errors: ErrorCollector) -> NodeEntry | None:
    """Validates the [[nodes]] list, and returns this node's entry in it."""
    with errors:
        if top["advertise"]:
            raise ConfigError(
                "advertise", "is only for nodes that join; the address of this node is its nodes[].address"
            )
    with errors:
        if not 1 <= len(nodes) <= NODES_MAX:
            raise ConfigError("nodes", f"must name 1..{NODES_MAX} nodes, [[nodes]], not {len(nodes)}")
        _check_entries(nodes, errors)
        own_entry = next((entry for entry in nodes if entry.id == top["node"]), None)
        if own_entry is None and top["node"]:
            ids = ", ".join(str(entry.id) for entry in sorted(nodes, key=lambda entry: entry.id))
            raise ConfigError("node", f"{top['node']} is not in the list of nodes: {ids}")
        return own_entry
    return None


def _check_entries(nodes: list[NodeEntry], errors: ErrorCollector) -> None:
    ids = [entry.id for entry in nodes]
    addresses = [entry.address for entry in nodes]
    for i, entry in enumerate(nodes):
        with errors:
            if ids.index(entry.id) != i:
                raise ConfigError(f"nodes[{i}].id", f"{entry.id} is listed twice")
        with errors:
            if addresses.index(entry.address) != i:
                raise ConfigError(f"nodes[{i}].address", f"{entry.address} is listed twice")
            check_reachable(f"nodes[{i}].address", entry.address)
        with errors:
            if entry.http:
                split_address(f"nodes[{i}].http", entry.http)


def _check_joining(top: Mapping[str, Any], raw: Mapping[str, Any], errors: ErrorCollector) -> None:
    """Validates the settings of a node that joins a running cluster."""
    with errors:
        split_address("join", top["join"])
    with errors:
        if not top["address"]:
            raise ConfigError("address", "is required to join: where this node will serve, HOST:PORT")
    for key, given in (("node", top["node"]), *((name, raw.get(name)) for name in LISTS)):
        with errors:
            if given:
                raise ConfigError(
                    key, "is provided by the cluster when a node joins: remove it, or remove `join`"
                )


def _web_hosts(text: str, errors: ErrorCollector) -> tuple[str, ...]:
    names = tuple(name.removesuffix(".") for name in text.lower().replace(",", " ").split())
    for name in names:
        if not re.fullmatch(r"(\*\.)?[a-z0-9_-]+(\.[a-z0-9_-]+)*", name):
            advice = "write cache.example.com or *.example.com, without scheme and port"
            errors.add(ConfigError("web.hosts", f"{name!r} is not a host name: {advice}"))
    return names


def _check_whole(config: Config, errors: ErrorCollector) -> None:
    with errors:
        if (config.cluster_id or not config.join) and not _CLUSTER_ID.match(config.cluster_id):
            raise ConfigError(
                "cluster_id",
                f"{config.cluster_id!r} is not 1..64 characters of [A-Za-z0-9._-]"
                ", beginning and ending with a letter or digit",
            )
    with errors:
        if not str(config.data_dir) or str(config.data_dir) == ".":
            raise ConfigError("data_dir", "must name a directory")
    with errors:
        check_grpc_address("address", config.address)
    with errors:
        check_reachable("advertise", config.advertise)
    errors.raise_all()
    with errors:
        _check_http_address(config)
    with errors:
        if peer_address(config.address, config.peer_port) == config.address:
            raise ConfigError("peer_port", f"{config.peer_port} is also the gRPC port")
    with errors:
        if config.shared_port and config.shared_port in config.own_ports():
            message = f"{config.shared_port} is also another port of this node: choose a free one"
            raise ConfigError("shared_port", message)
    with errors:
        _check_timing(config)
    with errors:
        if config.restore and config.join:
            raise ConfigError("restore", "is for the first nodes of a cluster, without `join`")
    with errors:
        if config.wal_segment_bytes * 4 > config.wal_total_bytes_max:
            raise ConfigError("wal.total_bytes_max", "must hold at least four segments of wal.segment_bytes")
    with errors:
        _check_namespaces(config)


def _check_encrypted(config: Config) -> None:
    remedy = (
        f'tls.mode "{config.tls_mode}" accepts plaintext: use "require"'
        if config.tls is not None
        else "TLS is off: set tls.cert_file, tls.key_file and tls.ca_file (`holdfast certs` makes them)"
    )
    for key, address in config.exposed().items():
        raise ConfigError(
            key, f"{address!r} can be reached from other machines, and {remedy}, or start with --insecure"
        )


def _check_http_address(config: Config) -> None:
    address = config.http_address
    split_address("http_address", address)
    if address == config.address:
        raise ConfigError("http_address", f"{address} is also the gRPC address")
    if address == peer_address(config.address, config.peer_port):
        raise ConfigError("http_address", f"{address} is also where the other nodes reach this one")


def _check_timing(config: Config) -> None:
    if config.election_min_ms >= config.election_max_ms:
        raise ConfigError("raft.election_max_ms", "must be above raft.election_min_ms")
    if config.heartbeat_ms * 3 > config.election_min_ms:
        raise ConfigError("raft.heartbeat_ms", "must be at most a third of raft.election_min_ms")


def _check_namespaces(config: Config) -> None:
    names = [entry.name for entry in config.namespaces]
    for i, name in enumerate(names):
        if names.index(name) != i:
            raise ConfigError(f"namespaces[{i}].name", f"{name!r} is listed twice")
    shards = sum(len(entry.splits) + 1 for entry in config.namespaces)
    if shards > SHARDS_MAX:
        raise ConfigError("namespaces", f"make {shards} shards; at most {SHARDS_MAX}")
