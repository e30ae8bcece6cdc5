"""Where the configuration comes from: files as people save them, environment variables and flags."""

from __future__ import annotations

from pathlib import Path

import pytest
from holdfast_node.config import Config, ConfigError, load

NODE = """
cluster_id = "dev"
node = 1
data_dir = "/data"
zone = "Köln"
[[nodes]]
id = 1
address = "127.0.0.1:1"
http = "127.0.0.1:2"
"""


def loaded(folder: Path, text: str | bytes, environ: dict[str, str] | None = None) -> Config:
    file = folder / "node.toml"
    file.write_bytes(text if isinstance(text, bytes) else text.encode())
    return load(file, environ)


def test_flags_override_the_environment_and_the_file(tmp_path: Path) -> None:
    """The environment overrides the file."""
    file = tmp_path / "node.toml"
    file.write_text(
        'cluster_id = "file"\nnode = 1\ndata_dir = "/data"\n[raft]\nheartbeat_ms = 10\n'
        '[[nodes]]\nid = 1\naddress = "127.0.0.1:1"\nhttp = "127.0.0.1:2"\n'
    )
    environ = {"HOLDFAST_CLUSTER_ID": "environment", "HOLDFAST_RAFT_HEARTBEAT_MS": "20", "HOLDFAST_INIT": "1"}

    config = load(file, environ, {"raft.heartbeat_ms": 30, "data_dir": None})

    assert (config.cluster_id, config.heartbeat_ms, config.init) == ("environment", 30, True)


def test_foreign_variables_are_ignored_and_typos_refused() -> None:
    """Service managers set variables such as HOLDFAST_PORT."""
    with pytest.raises(ConfigError) as caught:
        load(None, {"HOLDFAST_PORT": "tcp://1.2.3.4", "HOLDFAST_CLUSTER_IDS": "x"})

    assert caught.value.key == "HOLDFAST_CLUSTER_IDS"
    assert "HOLDFAST_CLUSTER_ID" in caught.value.message


def test_a_removed_setting_is_refused_by_name(tmp_path: Path) -> None:
    """In the file and in the environment, so that nobody believes that it still has an effect."""
    with pytest.raises(ConfigError, match=r"initial_level.*no longer exists.*remove it"):
        loaded(tmp_path, f"initial_level = 8\n{NODE}".encode())
    with pytest.raises(ConfigError, match=r"HOLDFAST_INITIAL_LEVEL.*no longer exists.*remove it"):
        load(None, {"HOLDFAST_INITIAL_LEVEL": "8"})


def test_an_unreadable_or_broken_file_is_a_clear_error(tmp_path: Path) -> None:
    """A missing file and invalid TOML both name the file."""
    broken = tmp_path / "broken.toml"
    broken.write_text("node = ")

    for file in (tmp_path / "missing.toml", broken):
        with pytest.raises(ConfigError, match=file.name):
            load(file)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_marked_encoding_and_windows_line_ends_are_read(tmp_path: Path, encoding: str) -> None:
    """Editors on Windows save such files."""
    assert loaded(tmp_path, NODE.replace("\n", "\r\n").encode(encoding)) == loaded(tmp_path, NODE)


def test_a_code_page_is_refused_with_its_line(tmp_path: Path) -> None:
    """Guessing would store a wrong name."""
    with pytest.raises(ConfigError, match=r"line 5: 0xF6 after 'zone = \"K' is not UTF-8"):
        loaded(tmp_path, NODE.encode("cp1252"))


def test_a_problem_names_its_line_or_its_variable(tmp_path: Path) -> None:
    """The same key can be set in both."""
    with pytest.raises(ConfigError) as caught:
        loaded(tmp_path, NODE + "zon = 1\n[wal]\n", {"HOLDFAST_WAL_SEGMENT_BYTES": "64 parsecs"})

    assert "nodes[0].zon (" in str(caught.value)
    assert "node.toml, line 10): no such setting" in str(caught.value)
    assert "wal.segment_bytes (HOLDFAST_WAL_SEGMENT_BYTES): must be an integer or a size" in str(caught.value)


def test_variables_are_read_as_containers_pass_them(tmp_path: Path) -> None:
    """Compose passes empty text for a missing value. Docker's env files keep quotes and \\r."""
    environ = {
        "HOLDFAST_NODE": "", "HOLDFAST_CLUSTER_ID": "", "HOLDFAST_ZONE": '"b"\r', "HOLDFAST_INIT": "yes",
    }  # fmt: skip
    config = loaded(tmp_path, NODE, environ)

    assert (config.node, config.cluster_id, config.zone, config.init) == (1, "dev", "b", True)
