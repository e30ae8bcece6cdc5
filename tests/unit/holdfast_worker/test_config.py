"""The destinations of a worker, from its file and its flags."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from holdfast._shared.jobs.matching import obstacle
from holdfast._shared.jobs.records import Job, Worker
from holdfast_worker.config import Config, ConfigError, flag_table
from sqlalchemy import make_url

from tests.certificates import Certificates

SECRET = "tr0ub4dor"
URL = 'url = "postgresql://shop@db/shop"\n'


def configured(folder, text):
    (folder / "worker.toml").write_text(text)
    return Config(folder / "worker.toml")


def test_secrets_come_from_files_and_variables_and_are_hidden(tmp_path, monkeypatch):
    """A password needs no escaping. Paths are relative to the file."""
    password, token = "p@ss/w:rd %41", "holdfast_short_token"
    (tmp_path / "password").write_text(password + "\r\n")
    monkeypatch.setenv("EU_TOKEN", token)
    ca = Certificates(tmp_path).client("worker").ca
    config = configured(
        tmp_path,
        f'[destinations.shop]\n{URL}password_file = "password"\nnamespaces = ["orders"]\n'
        '[destinations.file]\nurl = "sqlite:///shop.db"\n'
        f'[destinations.eu]\nendpoints = "eu:7400"\ntls_ca = "{ca}"\ntoken_env = "EU_TOKEN"\n',
    )

    shop, file, eu = config.bindings.values()
    assert (make_url(shop.destination.url).password, shop.namespaces) == (password, ("orders",))
    assert file == (type(file.destination)(f"sqlite:///{tmp_path}/shop.db"), None, {})
    assert (eu.destination.api_token, eu.destination.tls.ca) == (token, Path(ca))
    assert config.hide(f"{password}, {token}") == "***, ***"
    assert "p%40ss" not in config.hide(shop.destination.url) + repr(shop)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (f'url = "postgresql://shop:a@{SECRET}@db/shop"', "two @"),
        (f'url = "postgresql://shop:a@{SECRET}/b@db/shop"', "two @"),
        (f'url = "postgresql://shop:a@{SECRET}?b@db/shop"', "two @"),
        ('url = "sqlite:///~no-such-user/shop.db"', "no such home"),
        (f'url = "host=db user=shop {SECRET}"', "must have a form such as"),
        (f'url = "postgresql://shop:{SECRET}"', "must have a form such as"),
        (f'{URL}password_env = "{SECRET}"', "is not set"),
        (f'{URL}password_file = "absent"', "No such file"),
        (f'{URL}pasword = "{SECRET}"', "unknown setting 'pasword'"),
        (f'{URL}password = "{SECRET}"\npassword_env = "X"', "only one of"),
        (f'url = "postgresql://db/shop"\npassword = "{SECRET}"', "needs a user"),
        (f"{URL}password = {SECRET}", "is not TOML"),
        (f"{URL}password = 5", "must be text"),
        (f'broker = "tcp://me:{SECRET}@hub"', "must have the form mqtt://"),
        (f'broker = "mqtt://me:{SECRET}"', "must have the form mqtt://"),
        (f'broker = "mqtt://hub"\npassword = "{SECRET}"', "needs a user"),
        ('broker = "mqtt://hub"\ntls_ca = "ca.crt"', "must begin with mqtts://"),
        ('broker = "mqtts://hub"\ntls_ca = "absent"', "No such file"),
        ('url = "mqtt://hub"', "is given as `broker`"),
        (f'{URL}namespaces = "orders"', "must be a list"),
        (f'{URL}namespaces = ["shop-*"]', "must be a list of names"),
        ('url = "sqlite://"', "would lose every write"),
        ("", "give url"),
        (f'endpoints = "eu:7400"\ntoken = "holdfast_{SECRET}"', "only sent over TLS"),
        ('endpoints = "eu"', "is not HOST:PORT"),
        ('endpoints = "eu:7400"\ntls_ca = "absent"', "tls.ca"),
        (f"{URL}[destination.other]", "unknown setting 'destination'"),
    ],
)
def test_a_mistake_is_named_without_the_secret(text, cause, tmp_path):
    """Also where the secret is in the wrong place."""
    with pytest.raises(ConfigError, match=cause) as raised:
        configured(tmp_path, f"[destinations.shop]\n{text}\n")

    assert SECRET not in str(raised.value)


def test_a_flag_may_name_its_destination():
    """An = in a URL is no name. Two destinations cannot share one."""
    urls = ("postgresql://db/shop?sslmode=require", "copy=postgresql://db/copy?sslmode=require")
    assert list(Config(flags=[flag_table("url", url) for url in urls]).bindings) == ["default", "copy"]
    with pytest.raises(ConfigError, match="defined twice"):
        Config(flags=[flag_table("url", urls[0]), flag_table("endpoints", "eu:7400")])


@pytest.mark.parametrize(
    ("kind", "address"),
    [("write-behind", URL), ("mqtt", 'broker = "mqtt://hub"\n'), ("mirror", 'endpoints = "eu:7400"\n')],
)
@pytest.mark.parametrize(
    ("setting", "own", "served"),
    [
        ("", None, []),
        ("", "default", ["default"]),
        ('namespaces = ["shop"]', "default", ["shop"]),
        ("namespaces = []", "default", []),
        ('namespaces = ["*"]', None, ["default", "shop", "blog"]),
    ],
)
def test_a_destination_serves_only_the_namespaces_that_are_named(
    kind, address, setting, own, served, tmp_path
):
    """Or else the worker's own."""
    offer = configured(tmp_path, f"[destinations.it]\n{address}{setting}").bindings["it"].offer(own)

    assert [name for name in ("default", "shop", "blog") if not _obstacle(offer, name, kind)] == served


def test_a_namespace_that_may_follow_a_table_may_not_write_the_others(tmp_path):
    offer = (
        configured(tmp_path, f'[destinations.it]\n{URL}follow.fleet = ["lamps"]').bindings["it"].offer(None)
    )

    assert not _obstacle(offer, "fleet", "follow")
    assert "add fleet to its `namespaces`" in _obstacle(offer, "fleet", "write-behind")
    assert 'follow."blog" = ["lamps"]' in _obstacle(offer, "blog", "follow")


def _obstacle(offer, namespace, kind):
    job = Job(namespace=namespace, name="job", kind=kind, destination="it", settings={"table": "lamps"})
    return obstacle(job, Worker(name="worker", kinds={kind: 1}, destinations={"it": offer}))


def test_a_wrong_change_keeps_the_earlier_destinations(tmp_path):
    """And a pipe, which is empty the second time, keeps its content."""
    read, write = os.pipe()
    os.write(write, SECRET.encode())
    os.close(write)
    config = configured(tmp_path, f'[destinations.shop]\n{URL}password_file = "/dev/fd/{read}"')
    before = config.bindings
    config.reload()
    os.close(read)
    (tmp_path / "worker.toml").write_text("[destinations.shop]\nurl =")
    with pytest.raises(ConfigError):
        config.reload()

    assert config.bindings == before
