"""Names of places: what would go elsewhere than meant, or show a secret, is refused."""

from __future__ import annotations

import pytest
from holdfast_cli.backup.place import check
from holdfast_cli.commands import CommandError


@pytest.mark.parametrize(
    ("place", "cause"),
    [
        *(
            (each, "misspelt")
            for each in ("s3:/b/x", "s3:b", "s3//b", "s3;//b", "://b", " s3://b", "s3:\\\\b")
        ),
        *((each, "misspelt") for each in ("host:/backups", "s3:/KEY:SECRET@b", "KEY:SECRET@b/x")),
        *((each, "chain") for each in ("filecache::s3://KEY:SECRET@b/x", "s3:://b", "zip::backups")),
        *((each, "credentials") for each in ("s3://KEY:A/SECRET@b/x", "s3://SECRET@b", "s3://KEY:SECRET/b")),
        *((each, "credentials") for each in ("s3://b/x?KEY=SECRET", "az://b?SECRET", "b/x?sig=SECRET")),
        *((each, "credentials") for each in ("sftp://ann:12/SECRET@host/x", "s3://b/x&KEY=SECRET")),
        ("minio1:9000/b", "misspelt"),
        (f"backups/holdfast_{'0' * 16}_{'5e' * 24}", "API token"),
        ("s3:///b", "no bucket"),
        ("file://var/backups", "three slashes"),
        ("memory://x", "would be lost"),
        (" ", "give a folder"),
    ],
)
def test_a_doubtful_place_is_refused_and_not_repeated(place, cause):
    """Any part of it may be a secret."""
    with pytest.raises(CommandError, match=cause) as refused:
        check(place)
    assert "SECRET" not in refused.value.message.replace("AWS_SECRET_ACCESS_KEY", "")


@pytest.mark.parametrize(
    "place",
    [
        "backups", "/var/10:30/a@b", "./s3:", "~/b", "C:\\backups", "C:/b", "file:///var/b", "file:/var/b",
        "s3://b/year=2026/a@b", "sftp://ann@host:22/b", "abfs://box@account.example.test/b", "hdfs:///b",
        "backup-2026-12-26T08:30:00", "/mnt/R&D/env=prod", "oci://bucket@tenancy/b",
        "s3://arn:aws:s3:eu-west-1:123456789012:accesspoint/name/b",
    ],
)  # fmt: skip
def test_usual_places_are_accepted(place):
    """Colons and @ have harmless uses."""
    assert check(place) == place


def test_a_login_that_earlier_releases_took_still_works_and_is_not_shown():
    """A schedule with such a place must not start to fail."""
    assert check("sftp://ann:SEC@RET@host:22/b") == "sftp://ann@host:22/b"
