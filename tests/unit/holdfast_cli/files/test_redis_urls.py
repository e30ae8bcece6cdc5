"""holdfast_cli.files.redis.urls: an address is read as people write it, or refused without its secret."""

from __future__ import annotations

import pytest
from holdfast_cli.files.errors import FileError
from holdfast_cli.files.redis.urls import parse


@pytest.mark.parametrize(
    ("url", "place", "db"),
    [
        ("redis://cache", "cache:6379", 0),
        ("VALKEYS://ann:a@b/c@[::1]:7000/12", "[::1]:7000", 12),
        ("unix:///run/a@b.sock?db=2", "/run/a@b.sock", 2),
    ],
)
def test_place_and_database_are_read(url, place, db):
    """The place is all that messages show."""
    address = parse(url, None)

    assert (str(address), address.db) == (place, db)


@pytest.mark.parametrize(
    "url",
    [
        "redis://:hunter2", "redis://h:99999", "redis://h/hunter2", "redis://h?password=a@hunter2",
        "redis://h?hunter2", "redis://h?db=hunter2", "redis://h/2", "redis+sentinel://:hunter2@h",
        "redis://h?ssl_ca_certs=ca", "redis://h?ssl_cert_reqs=required", "rediss://h?ssl_cert_reqs=hunter2",
        "rediss://h?ssl_cert_reqs=", "rediss://h?ssl_check_hostname=hunter2",
        "rediss://h?ssl_cert_reqs=none&ssl_check_hostname=true",
    ],
)  # fmt: skip
def test_a_doubtful_url_is_refused(url):
    """redis-py would read database 0 for a path that is no number."""
    with pytest.raises(FileError) as refusal:
        parse(url, 1)

    assert "hunter2" not in str(refusal.value)
