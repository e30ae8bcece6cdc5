"""Secrets are recognised by their form, and other text stays as it is."""

from __future__ import annotations

import pytest
from holdfast._redaction import has_secret, redact

HALF = "5e" * 24
TOKEN = f"holdfast_3f9c2a7b10d4e865_{HALF}"
LINE = "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgVcB1UNPxalR9zDYA"
CLOUD_KEY = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (f"no user {TOKEN!r}", "no user 'holdfast_3f9c2a7b10d4e865_***'"),
        (f"{TOKEN[:40].upper()}...", "HOLDFAST_3F9C2A7B10D4E865_***..."),
        (TOKEN.removeprefix("holdfast_"), "3f9c2a7b10d4e865_***"),
        ("postgresql://app:hunter2@db/shop", "postgresql://app:***@db/shop"),
        ("'redis://:a/b@c#d e@db:6379' is wrong", "'redis://:***@db:6379' is wrong"),
        ("sftp://me@corp:two words@host/x", "sftp://me@corp:***@host/x"),
        ("ftp://me:1234/56@host", "ftp://me:***@host"),
        ("cannot read /etc/https:/me:hunter2@host", "cannot read /etc/https:/me:***@host"),
        ("'https://me:a-password-cut-sh'", "'https://me:***'"),
        ("root:hunter2@cache-1:7400", "root:***@cache-1:7400"),
        ("s3://b/q?AWS_SECRET_ACCESS_KEY=a/b&x=1", "s3://b/q?AWS_SECRET_ACCESS_KEY=***&x=1"),
        ("az://c?sv=1&sig=abc%2F", "az://c?sv=1&sig=***"),
        ("host=db password='a b' user=x", "host=db password=*** user=x"),
        ("Server=db;Pwd=hunter2", "Server=db;Pwd=***"),
        ('{"password": "hunter2"}', '{"password": ***}'),
        ("get a --password hunter2", "get a --password ***"),
        ("authorization: Bearer s.1234567890ab", "authorization: Bearer ***"),
        ("eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiIxIn0.abc-def", "***"),
        (
            f"-----BEGIN EC PRIVATE KEY-----\n{LINE}\nab==\n-----END",
            "-----BEGIN EC PRIVATE KEY-----***-----END",
        ),
        ("-----BEGIN PRIVATE KEY-----\\nMIGH...", "-----BEGIN PRIVATE KEY-----***"),
    ],
)
def test_a_secret_is_hidden_and_its_surroundings_stay(text: str, shown: str) -> None:
    """Hiding it a second time changes nothing."""
    assert redact(text) == redact(shown) == shown
    assert has_secret(text)


@pytest.mark.parametrize("word", [LINE, CLOUD_KEY, f"/srv/project/{CLOUD_KEY}", HALF])
def test_a_random_word_is_hidden_only_by_guessing(word: str) -> None:
    """It may also be a key or a name, so it is never refused."""
    assert redact(f"cannot read {word}: no such file") == "cannot read ***: no such file"
    assert not has_secret(word)


@pytest.mark.parametrize(
    "text",
    [
        "https://cache-1:7400,https://[::1]:7400 refuses user me@example.com",
        "write https://HOST:PORT, or postgresql://USER@HOST/NAME",
        "the key user:anna@example.com",
        "api_token: set HOLDFAST_TOKEN, or send `authorization: Bearer TOKEN`",
        "HOLDFAST_TOKEN_FILE=admin.token holdfast get a --token-file admin.token",
        "token 3f9c2a7b10d4e865 is revoked",
        "/Users/JohnDoe/Library/ApplicationSupport/Holdfast2/certs",
        f"base64:{LINE}",
        "unix:/var/lib/holdfast/data/admin.sock dns:///cache:7400 abfs://box@account/x",
        "ab" * 32,
        "/var/lib/docker/volumes/holdfast_3f9c2a7b10d4e865_data/ca.crt",
        "Bearer authentication has failed",
        "cannot use postgresql://db:5432?sslmode=require or s3://arn:aws:s3:eu-west-1:123:accesspoint/a",
    ],
)
def test_other_text_stays(text: str) -> None:
    """Advice, addresses, paths and ids resemble secrets."""
    assert redact(text) == text
