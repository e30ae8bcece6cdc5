"""Validation of a configuration: limits, errors that name the key, and the initial shard map."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest
from holdfast_node.config import ConfigError, environment_name, first_map, from_mapping, placement_nodes
from holdfast_node.config.settings import SETTINGS
from hypothesis import given
from hypothesis import strategies as st

BASE: dict[str, Any] = {
    "cluster_id": "dev",
    "node": 2,
    "data_dir": "/data",
    "nodes": [
        {"id": n, "address": f"127.0.0.1:{7399 + n}", "http": f"127.0.0.1:{7499 + n}"} for n in (1, 2, 3)
    ],
}


def refusal(raw: dict[str, Any]) -> ConfigError:
    with pytest.raises(ConfigError) as caught:
        from_mapping(raw)
    return caught.value


def test_addresses_default_to_this_nodes_entry() -> None:
    """An explicit address overrides the entry in nodes[]."""
    config = from_mapping(BASE)

    assert (config.address, config.http_address) == ("127.0.0.1:7401", "127.0.0.1:7501")
    assert from_mapping({**BASE, "address": "127.0.0.1:9"}).address == "127.0.0.1:9"


@pytest.mark.parametrize("key", ["address", "nodes[0].address"])
def test_a_grpc_port_leaves_room_for_the_peer_port_above_it(key: str) -> None:
    """The other nodes connect to the gRPC port + 10 000, which must be a valid port."""
    high = {"address": "127.0.0.1:55536"}
    raw = (
        {**BASE, **high}
        if key == "address"
        else {**BASE, "nodes": [{**BASE["nodes"][0], **high}, *BASE["nodes"][1:]]}
    )

    caught = refusal(raw)

    assert caught.key == key
    assert "at most 55535" in caught.message


def test_http_and_the_other_nodes_need_ports_of_their_own() -> None:
    """An HTTP port equal to the peer port is refused before anything listens."""
    assert refusal({**BASE, "http_address": "127.0.0.1:17401"}).key == "http_address"


def test_a_typo_is_refused_with_the_nearest_key() -> None:
    caught = refusal({**BASE, "raft": {"hartbeat_ms": 50}})

    assert caught.key == "raft.hartbeat_ms"
    assert "did you mean 'heartbeat_ms'?" in caught.message


def test_all_problems_are_reported_at_once() -> None:
    """The user mends the file once, not once for each problem."""
    caught = refusal({**BASE, "log_level": "loud", "raft": {"heartbeat_ms": 1}, "namespace": [{}]})

    assert str(caught).startswith("3 problems\n")
    assert {caught.key, *(other.key for other in caught.others)} == {
        "log_level", "raft.heartbeat_ms", "namespace",
    }  # fmt: skip


@pytest.mark.parametrize(
    ("change", "hint"),
    [
        ({"raft": {"data_dir": "/data"}}, "at the top of the file"),
        ({"heartbeat_ms": 50}, "[raft]"),
        ({"budget_bytes": 1048576}, "[[namespaces]]"),
        ({"node": {"id": 1}}, "[[nodes]]"),
        ({"Log-Level": "info"}, "'log_level'"),
        ({"address": "http://127.0.0.1:7400/"}, "HOST:PORT: 127.0.0.1:7400"),
    ],
)
def test_a_misplaced_key_is_refused_with_its_place(change: dict[str, Any], hint: str) -> None:
    """In TOML a key below a [table] belongs to that table, which surprises people."""
    assert hint in str(refusal({**BASE, **change}))


def test_a_typo_inside_a_list_names_the_entry() -> None:
    caught = refusal({**BASE, "namespaces": [{"name": "a", "evicton": "clock"}]})

    assert caught.key == "namespaces[0].evicton"


@pytest.mark.parametrize("address", ["0.0.0.0:7400", "10.0.0.1:7400", "example.org:7400", "[2001:db8::1]:1"])
def test_other_machines_need_tls_or_insecure(address: str) -> None:
    """A mode that also accepts plaintext is not enough."""
    raw, files = {**BASE, "address": address}, dict.fromkeys(("cert_file", "key_file", "ca_file"), "f")

    assert refusal(raw).key == "address"
    assert "TLS is off" in refusal(raw).message
    assert "accepts plaintext" in refusal({**raw, "tls": {**files, "mode": "prefer"}}).message
    assert not from_mapping({**raw, "tls": files}).exposed()
    assert from_mapping({**raw, "insecure": True}).exposed() == {"address": address}


def test_a_node_that_listens_everywhere_must_advertise_a_host() -> None:
    """Its HTTP address is then reported with that host."""
    raw = {"join": "a:1", "address": "[::]:2", "http_address": "0.0.0.0:3", "data_dir": "d", "insecure": True}

    assert refusal(raw).key == "advertise"
    assert from_mapping({**raw, "advertise": "[fd00::1]:2"}).advertised_http == "[fd00::1]:3"


@pytest.mark.parametrize("address", ["127.0.0.1:7400", "127.9.9.9:1", "localhost:80", "[::1]:55535"])
def test_loopback_addresses_are_accepted(address: str) -> None:
    assert from_mapping({**BASE, "address": address}).address == address


@pytest.mark.parametrize("address", ["127.0.0.1", "127.0.0.1:0", "127.0.0.1:65536", ":7400", "127.0.0.1:x"])
def test_an_address_is_host_and_port(address: str) -> None:
    """Anything else is refused with the key."""
    assert refusal({**BASE, "http_address": address}).key == "http_address"


@pytest.mark.parametrize(
    ("change", "key"),
    [
        ({"cluster_id": "-"}, "cluster_id"),
        ({"node": 4}, "node"),
        ({"node": True}, "node"),
        ({"node": "two"}, "node"),
        ({"nodes": []}, "nodes"),
        ({"nodes": {}}, "nodes"),
        ({"data_dir": ""}, "data_dir"),
        ({"log_level": "loud"}, "log_level"),
        ({"raft": 3}, "raft"),
        ({"raft": {"heartbeat_ms": 1}}, "raft.heartbeat_ms"),
        ({"raft": {"heartbeat_ms": 101}}, "raft.heartbeat_ms"),
        ({"raft": {"election_min_ms": 600}}, "raft.election_max_ms"),
        ({"wal": {"segment_bytes": 1073741824}}, "wal.total_bytes_max"),
        ({"http_address": "127.0.0.1:7401"}, "http_address"),
        ({"nodes": [*BASE["nodes"], {"id": 1, "address": "127.0.0.1:1"}]}, "nodes[3].id"),
        ({"nodes": [*BASE["nodes"], {"id": 4, "address": "127.0.0.1:7400"}]}, "nodes[3].address"),
        ({"nodes": [*BASE["nodes"], {"id": 4, "address": "10.0.0.1:7400"}]}, "nodes[3].address"),
        ({"namespaces": [{"name": "Bad"}]}, "namespaces[0].name"),
        ({"namespaces": [{"name": "a", "max_keys": 0}]}, "namespaces[0].max_keys"),
        ({"namespaces": [{"name": "a", "max_bytes": 100}]}, "namespaces[0].max_bytes"),
        ({"namespaces": [{"name": "a"}, {"name": "a"}]}, "namespaces[1].name"),
        ({"namespaces": [{"name": "a", "splits": ["m", "m"]}]}, "namespaces[0].splits"),
        ({"namespaces": [{"name": "a", "splits": [1]}]}, "namespaces[0].splits[0]"),
        ({"namespaces": [{"name": "a", "splits": ["base64:!"]}]}, "namespaces[0].splits[0]"),
        ({"namespaces": [{"name": "a", "splits": [""]}]}, "namespaces[0].splits[0]"),
        ({"namespaces": [{"name": "a", "splits": "m"}]}, "namespaces[0].splits"),
        ({"namespaces": [{"name": "a", "splits": [f"{i:04}" for i in range(1024)]}]}, "namespaces"),
    ],
)  # fmt: skip
def test_a_value_out_of_bounds_is_refused_by_name(change: dict[str, Any], key: str) -> None:
    assert refusal({**BASE, **change}).key == key


@pytest.mark.parametrize("key", ["cluster_id", "node", "data_dir"])
def test_a_missing_required_key_is_explained(key: str) -> None:
    """The error contains the description of the key."""
    caught = refusal({k: v for k, v in BASE.items() if k != key})

    assert caught.key == key
    assert "is required" in caught.message


def test_there_is_a_default_namespace() -> None:
    """It has one shard."""
    shards = first_map(from_mapping(BASE)).shards

    assert [(s.namespace, s.group, s.epoch) for s in shards] == [("default", 2, 1)]


def test_shards_cover_their_namespace_and_leaders_spread() -> None:
    """Splits create adjacent shards with ascending group ids. The first replicas rotate over the nodes."""
    raw = {**BASE, "namespaces": [{"name": "default", "splits": ["g", "base64:/w=="]}, {"name": "a"}]}

    shards = first_map(from_mapping(raw))

    default = [s for s in shards.shards if s.namespace == "default"]
    assert [(s.range.start, s.range.end) for s in default] == [(b"", b"g"), (b"g", b"\xff"), (b"\xff", b"")]
    assert sorted(s.group for s in shards.shards) == [2, 3, 4, 5]
    assert [s.replicas[0].node for s in default] == [1, 2, 3]


def test_more_than_three_nodes_share_the_shards() -> None:
    """A shard has three replicas, and every node gets some."""
    nodes = [{"id": n, "address": f"127.0.0.1:{n}", "http": f"127.0.0.1:{n + 10}"} for n in range(1, 6)]
    raw = {**BASE, "nodes": nodes, "namespaces": [{"name": "a", "splits": ["b", "c", "d", "e"]}]}

    shards = first_map(from_mapping(raw)).shards

    assert {len(s.replicas) for s in shards} == {3}
    assert {r.node for s in shards for r in s.replicas} == {1, 2, 3, 4, 5}


def test_every_flat_key_has_its_own_variable() -> None:
    names = [environment_name(s.name) for s in SETTINGS if "[]" not in s.name]

    assert len(names) == len(set(names))


JOIN = {
    "join": "127.0.0.1:7400", "address": "127.0.0.1:7404", "http_address": "127.0.0.1:7504", "data_dir": "d",
}  # fmt: skip


def test_a_joining_node_needs_only_addresses() -> None:
    """The cluster provides its name, the node id, the other nodes and the namespaces."""
    config = from_mapping(JOIN)

    assert (config.cluster_id, config.node, config.nodes, config.weight) == ("", 0, (), 100)
    assert (config.address, config.http_address) == ("127.0.0.1:7404", "127.0.0.1:7504")
    assert from_mapping({**JOIN, "cluster_id": "prod", "weight": 50, "zone": "z"}).weight == 50


@pytest.mark.parametrize(
    ("change", "key"),
    [
        ({"node": 4}, "node"),
        ({"nodes": [{"id": 1, "address": "127.0.0.1:1"}]}, "nodes"),
        ({"namespaces": [{"name": "default"}]}, "namespaces"),
        ({"address": ""}, "address"),
        ({"join": "prod.example.com:7400"}, "join"),
        ({"join": "nowhere"}, "join"),
        ({"advertise": "10.0.0.1:7400"}, "advertise"),
        ({"weight": 10_001}, "weight"),
        ({"cluster_id": "-"}, "cluster_id"),
    ],
)
def test_keys_that_a_joining_node_must_not_set_are_refused(change: dict[str, object], key: str) -> None:
    """The error names the key."""
    assert refusal({**JOIN, **change}).key == key


def test_a_joining_node_can_advertise_another_address() -> None:
    """The default is its listen address. A listed node uses its entry in nodes[]."""
    assert from_mapping(JOIN).advertise == "127.0.0.1:7404"
    assert from_mapping({**JOIN, "advertise": "127.0.0.1:9"}).advertise == "127.0.0.1:9"
    assert from_mapping({**BASE, "address": "127.0.0.1:9"}).advertise == "127.0.0.1:7401"
    assert refusal({**BASE, "advertise": "127.0.0.1:9"}).key == "advertise"


def test_the_placement_group_is_on_the_lowest_ids() -> None:
    """It has as many replicas as a shard."""
    nodes = [{"id": n, "address": f"127.0.0.1:{n}", "http": f"127.0.0.1:{n + 10}"} for n in (5, 1, 4, 2)]

    assert placement_nodes(from_mapping({**BASE, "nodes": nodes})) == (1, 2, 4)
    assert placement_nodes(from_mapping(BASE))


json_like = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3),
    max_leaves=8,
)


@pytest.mark.slow
@given(
    st.sampled_from([s.name for s in SETTINGS if "[]" not in s.name] + ["nodes", "namespaces", "x"]),
    json_like,
)
def test_any_document_is_accepted_or_refused_with_a_typed_error(key: str, value: Any) -> None:
    """Parsed documents lead to a Config or a ConfigError."""
    raw = dict(BASE)
    table, dot, name = key.rpartition(".")
    if dot:
        raw[table] = {name: value}
    else:
        raw[name] = value
    with suppress(ConfigError):
        from_mapping(raw)


def test_the_http_port_is_100_above_the_grpc_port_by_default() -> None:
    """On the same host."""
    raw = {"join": "[::1]:7400", "address": "[::1]:7404", "data_dir": "d"}

    assert from_mapping(raw).http_address == "[::1]:7504"


@pytest.mark.parametrize("key", ["zone", "data_dir", "address", "weight"])
def test_a_secret_in_another_setting_is_refused_and_not_shown(key: str) -> None:
    """It would appear in the names of files and in `node list`."""
    error = refusal({**BASE, key: "https://me:hunter2@host:1"})

    assert (error.key, "hunter2" in str(error)) == (key, False)
