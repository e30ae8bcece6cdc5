"""Single values in the forms that people write."""

from __future__ import annotations

import pytest
from holdfast_node.config import SETTINGS, ConfigError
from holdfast_node.config.values import checked

BY_NAME = {setting.name: setting for setting in SETTINGS}


@pytest.mark.parametrize(
    ("name", "given", "expected"),
    [
        ("raft.heartbeat_ms", 75, 75),
        ("raft.heartbeat_ms", "75", 75),
        ("raft.heartbeat_ms", "75 ms", 75),
        ("raft.election_min_ms", "0.3s", 300),
        ("raft.election_max_ms", "1 min", 60_000),
        ("raft.election_max_ms", "1M", 60_000),
        ("raft.election_max_ms", "1.001s", 1001),
        ("raft.election_max_ms", "1m30s", 90_000),
        ("raft.election_max_ms", "0h1m30s", 90_000),
        ("raft.election_max_ms", "2 seconds", 2000),
        ("raft.election_max_ms", "PT2S", 2000),
        ("wal.segment_bytes", "64MiB", 64 << 20),
        ("wal.segment_bytes", "64Mi", 64 << 20),
        ("wal.segment_bytes", "67108864.0 B", 64 << 20),
        ("wal.segment_bytes", "0.5 GB", 512 << 20),
        ("wal.segment_bytes", "67_108_864", 64 << 20),
        ("node", " 2 ", 2),
        ("init", "True", True),
        ("strict_ttl", "off", False),
        ("log_level", "INFO", "info"),
        ("zone", " a ", "a"),
    ],
)  # fmt: skip
def test_a_value_is_taken_as_people_write_it(name: str, given: object, expected: object) -> None:
    """Each form has one meaning."""
    assert checked(name, given, BY_NAME.get(name) or BY_NAME[f"namespaces[].{name}"]) == expected


@pytest.mark.parametrize(
    ("name", "given"),
    [
        ("raft.heartbeat_ms", "75 parsecs"),
        ("raft.heartbeat_ms", "75.5ms"),
        ("raft.election_max_ms", "1.5"),  # a flag would read seconds, but here a bare number is ms
        ("raft.election_max_ms", "1e1"),
        ("raft.heartbeat_ms", 75.0),
        ("raft.heartbeat_ms", True),
        ("raft.heartbeat_ms", "9" * 5000),
        ("wal.segment_bytes", "64m/s"),
        ("node", "2 ms"),
        ("init", 1),
        ("init", "perhaps"),
        ("zone", 1),
        ("data_dir", "C:\temp"),
    ],
)
def test_other_forms_are_refused(name: str, given: object) -> None:
    """In "C:\\temp" TOML reads a tab: such a folder is never meant."""
    with pytest.raises(ConfigError):
        checked(name, given, BY_NAME[name])
