"""holdfast_cli.tools.dev.layout: the shape of a dev cluster is fixed at its first start."""

from __future__ import annotations

import socket

import pytest
from holdfast_chaos.cluster.layout import PEERS_ABOVE, free_ports
from holdfast_cli.commands import CommandError
from holdfast_cli.tools.dev import layout as dev_layout
from holdfast_cli.tools.dev.layout import RequestedShape, Shape
from holdfast_node.config import first_map, load
from holdfast_node.limits import PEER_PORT_ABOVE


@pytest.mark.parametrize("shards", [1, 2, 3, 7, 36, 37, 256])
def test_n_shards_have_n_minus_one_ascending_splits(shards):
    cuts = dev_layout.even_splits(shards)

    assert len(cuts) == shards - 1
    assert list(cuts) == sorted(set(cuts))
    assert b"" not in cuts


def test_a_later_start_keeps_the_shape_except_for_the_port(tmp_path):
    """Without options the stored shape is used. Only the base port may change."""
    first = dev_layout.resolve_shape(tmp_path, RequestedShape(nodes=3, shards=2, base_port=8400))
    dev_layout.write(tmp_path, first)

    assert dev_layout.resolve_shape(tmp_path, RequestedShape()) == first
    assert dev_layout.resolve_shape(tmp_path, RequestedShape(base_port=9400)) == first._replace(
        base_port=9400
    )


@pytest.mark.parametrize(
    ("wanted", "text"),
    [
        (RequestedShape(nodes=5), "3 nodes, not 5"),
        (RequestedShape(shards=3), "2 shards (split at i)"),
        (RequestedShape(split_at=(b"m",)), "2 shards (split at i)"),
    ],
)
def test_another_shape_is_refused_with_the_stored_one(tmp_path, wanted, text):
    """The number of nodes and the shards are fixed with the data."""
    dev_layout.write(tmp_path, dev_layout.resolve_shape(tmp_path, RequestedShape(nodes=3, shards=2)))

    with pytest.raises(CommandError) as caught:
        dev_layout.resolve_shape(tmp_path, wanted)

    assert text in caught.value.message


def test_a_directory_with_other_files_is_refused(tmp_path):
    """`holdfast dev --data ~` writes nothing into a home directory."""
    (tmp_path / "thesis.tex").touch()

    with pytest.raises(CommandError, match="not empty"):
        dev_layout.resolve_shape(tmp_path, RequestedShape())


def test_a_damaged_shape_is_refused(tmp_path):
    """A damaged cluster.json does not count as a first start."""
    (tmp_path / "cluster.json").write_text("{")

    with pytest.raises(CommandError, match="damaged"):
        dev_layout.resolve_shape(tmp_path, RequestedShape())


def test_nodes_accept_the_written_configuration(tmp_path):
    """With the right shards and addresses, also for binary splits and unusual paths."""
    shape = Shape("c", 3, (b'a"\\', b"m\x7f", b"\xff\x00"), 8400, made=False)
    folder = tmp_path / 'a "quoted\x7f" \U0001f512 folder'
    folder.mkdir()
    dev_layout.write(folder, shape)

    configs = [load(dev_layout.node_home(folder, n) / "config.toml") for n in shape.node_ids()]

    assert [config.address for config in configs] == [shape.address(n) for n in shape.node_ids()]
    assert [config.http_address for config in configs] == [shape.http(n) for n in shape.node_ids()]
    assert [config.device_port for config in configs] == [8700, 8701, 8702]
    for config in configs:
        assert tuple(s.range.start for s in first_map(config).shards) == (b"", *shape.splits)


def test_ports_in_use_are_reported_with_their_purpose():
    """The message names the port, its purpose and its node."""
    port = free_ports(1)[0]
    with socket.create_server(("127.0.0.1", port)):
        found = dev_layout.ports_in_use(Shape("c", 1, (), port, made=False))

    assert f"127.0.0.1:{port} (gRPC of node 1)" in found

    with socket.create_server(("127.0.0.1", port + dev_layout.PEER_OFFSET)):
        found = dev_layout.ports_in_use(Shape("c", 1, (), port, made=False))

    assert found == [f"127.0.0.1:{port + dev_layout.PEER_OFFSET} (peers of node 1)"]


def test_the_peer_port_has_the_same_offset_everywhere():
    """The command line and the chaos harness do not import it from the node."""
    assert dev_layout.PEER_OFFSET == PEERS_ABOVE == PEER_PORT_ABOVE


def test_a_directory_has_one_supervisor_at_a_time(tmp_path):
    """A second `holdfast dev` is refused until the first one has ended."""
    with (
        dev_layout.locked(tmp_path),
        pytest.raises(CommandError, match="in use by another"),
        dev_layout.locked(tmp_path),
    ):
        pass
    with dev_layout.locked(tmp_path):
        pass


def test_a_later_start_only_writes_changed_files(tmp_path, monkeypatch):
    """So a cluster starts on a full disk. A failed write is reported and leaves no file behind."""
    shape = Shape("c", 2, (), 8400, made=True)
    dev_layout.write(tmp_path, shape)

    def no_room(*_):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("pathlib.Path.replace", no_room)
    dev_layout.write(tmp_path, shape)
    with pytest.raises(CommandError, match=r"cannot write .*cluster\.json: No space left"):
        dev_layout.write(tmp_path, shape._replace(base_port=9400))
    assert not list(tmp_path.glob("**/*.new"))
