"""Credentials that name a device: what the access table stores of them, and what they get on each node."""

from __future__ import annotations

import time

import pytest
from holdfast._shared.device_names import SignedToken, revocation_key
from holdfast.errors import HoldfastError
from holdfast.v1 import access_pb2 as pb
from holdfast_cli.access.signing import Signer
from holdfast_node.access.authorizer import ANONYMOUS
from holdfast_node.access.identity import Holder

from tests.device_names import NAMES
from tests.unit.holdfast_node.access.table_cluster import Cluster


@pytest.fixture
def cluster():
    return Cluster()


@pytest.mark.parametrize("name", NAMES)
def test_each_kind_of_credential_gives_the_document_and_no_other_right_of_its_user(cluster, name):
    """Also when another node is told who calls."""
    proofs = (
        cluster.create(device=name)["secret"],
        cluster.signer()[0].token(name),
        Holder("lamps", device=name),
    )

    assert [cluster.reaches(proof) for proof in proofs] == [name] * 3


def test_a_name_that_no_user_can_have_is_a_device_of_the_user_that_covers_it(cluster):
    """In CreateToken and in a certificate. A pattern and a name without a user are refused."""
    secret = cluster.change("create_token", pb.CreateTokenRequest(user="lamp-a4:cf", never_expires=True))[
        "secret"
    ]

    assert [cluster.reaches(each) for each in (secret, Holder(device="lamp-a4:cf"))] == ["lamp-a4:cf"] * 2
    assert cluster.reaches(Holder(device="pump:1")) is None
    for name, cause in (("lamp-*", "without *"), ("pump:1", "--device NAME"), ("lamp-\n", "control")):
        with pytest.raises(HoldfastError) as refused:
            cluster.change("create_token", pb.CreateTokenRequest(user=name, never_expires=True))
        assert cause in refused.value.message


def test_a_signed_token_holds_only_for_its_name_and_a_known_key(cluster):
    """A key of a user with * signs only the names that the user covers."""
    signer, token_id = cluster.signer("lamp-*")
    token = SignedToken.parse(signer.token("lamp-1"))
    of_another_key = Signer(None).token("lamp-1")
    wrong = (
        token._replace(device="lamp-2").text(),
        token.text()[:-2],
        token.text()[:-1],
        of_another_key,
        f"holdfast_{token_id}{of_another_key[25:]}",
        signer.token("pump-1"),
        signer.token(""),
    )

    assert cluster.reaches(token.text()) == "lamp-1"
    assert [cluster.reaches(each) for each in wrong] == [None] * len(wrong)
    assert cluster.caller(wrong[0]).vouched() == ANONYMOUS


def test_one_signed_token_is_revoked_alone_and_all_only_if_asked(cluster):
    """A revoked key cannot be used again."""
    signer, token_id = cluster.signer()
    with pytest.raises(HoldfastError, match="--all-devices"):
        cluster.revoke(token_id)
    cluster.revoke(token_id, device="lamp:a")
    assert [cluster.reaches(signer.token(name)) for name in ("lamp:a", "lamp:A")] == [None, "lamp:A"]

    cluster.revoke(token_id, all_devices=True)
    assert [cluster.reaches(signer.token(name)) for name in ("lamp:a", "lamp:A")] == [None, None]
    assert len(cluster.authorizer.revoked) == 1, "the row of the key replaces those of its tokens"
    with pytest.raises(HoldfastError, match="is revoked"):
        cluster.create(public_key=signer.public_key)


def test_a_key_has_one_row_one_user_and_its_latest_expiry(cluster):
    """Another cluster that is given the key accepts the same tokens."""
    signer, rows = Signer(None), len(cluster.authorizer.table.rows)
    key, token = signer.public_key, signer.token("a:1")
    cluster.create(public_key=key, ttl_ms=1000, now_s=1)
    assert cluster.reaches(token) is None
    cluster.create(public_key=key, ttl_ms=10**7)
    cluster.create(public_key=key, ttl_ms=1000, now_s=1)
    (mirror := Cluster()).create(public_key=key)

    assert (cluster.reaches(token), mirror.reaches(token)) == ("a:1", "a:1")
    assert len(cluster.authorizer.table.rows) == rows + 1
    with pytest.raises(HoldfastError, match="signs the tokens of user lamps"):
        cluster.create("lamp-*", public_key=key)


@pytest.mark.parametrize("user", ["lamps", "lamp-*"])
def test_tokens_of_devices_end_with_their_user(cluster, user):
    """And stay ended if it is created again."""
    signer = cluster.signer(user)[0]
    tokens = cluster.create(user, device="lamp-:")["secret"], signer.token("lamp-:")
    cluster.change("delete_user", pb.DeleteUserRequest(name=user))
    cluster.change("set_user", pb.SetUserRequest(name=user, create=True, grant=["lamp"]))

    with pytest.raises(HoldfastError, match="is revoked: use a new one"):
        cluster.create(user, public_key=signer.public_key)
    assert [cluster.reaches(token) for token in tokens] == [None, None]


def test_the_token_of_a_device_is_not_that_of_an_administrator(cluster):
    """So it does not let the last real one go."""
    cluster.create(device="a")
    cluster.signer()

    with pytest.raises(HoldfastError, match="last token of an administrator"):
        cluster.revoke(cluster.admin.id)


def test_a_revoked_name_ends_each_credential_of_the_device_and_no_other(cluster):
    """Also of a user that is the device. Never of an administrator or a user that only has its name."""
    cluster.change("set_user", pb.SetUserRequest(name="pump-*", create=True, grant=["lamp"]))
    cluster.change("set_user", pb.SetUserRequest(name="billing", create=True, grant=["monitor"]))
    signer, of_user = cluster.signer()[0], pb.CreateTokenRequest(user="pump-1", never_expires=True)
    proofs = (
        cluster.create(device="pump-1")["secret"], signer.token("pump-1"), Holder("lamps", device="pump-1"),
        Holder("pump-1"), cluster.change("create_token", of_user)["secret"],
    )  # fmt: skip
    for name in ("pump-1", "lamps", "billing"):
        cluster.change("revoke_certificate", pb.RevokeCertificateRequest(key=revocation_key(name)))

    assert [cluster.reaches(proof) for proof in proofs] == [None] * 5
    assert [cluster.reaches(signer.token(name)) for name in ("pump-10", "Pump-1")] == ["pump-10", "Pump-1"]
    assert all(cluster.caller(Holder(name)).grants("").may_monitor for name in ("lamps", "billing"))
    with pytest.raises(HoldfastError, match="'pump-1' is revoked"):
        cluster.create(device="pump-1")
    cluster.change("unrevoke_certificate", pb.UnrevokeCertificateRequest(key=revocation_key("pump-1")))
    assert [cluster.reaches(proof) for proof in proofs] == ["pump-1"] * 5


def test_the_first_expiry_is_that_of_a_lasting_token_that_still_matters():
    """Not of one that was made for an hour, has expired long ago, or was revoked. An extension counts.

    A key that is extended by a week at a time is not lasting, however old it is.
    """
    cluster, now_s, day_s, key = Cluster(), int(time.time()), 86_400, Signer(None).public_key

    def create(days_ago, days, **fields):
        return cluster.create(now_s=now_s - days_ago * day_s, ttl_ms=int(1000 * days * day_s), **fields)[
            "token"
        ]

    def days_left():
        return round((cluster.authorizer.token_expiries()["devices"] - now_s) / day_s, 1)

    create(0, 1 / 24, device="brief")
    create(100, 90, device="gone")
    create(0, 0, device="for-ever")
    create(80, 90, public_key=key)
    assert days_left() == 10
    create(0, 60, public_key=key)
    assert days_left() == 60
    expired = create(90.5, 90, device="just-expired")
    assert days_left() == -0.5
    cluster.revoke(expired.id)
    assert days_left() == 60
    weekly = Signer(None).public_key
    for days_ago, days in ((120, 90), (35, 7), (5, 7), (0, 7)):
        create(days_ago, days, public_key=weekly)
    create(0, 1, public_key=key)  # it moves no expiry
    assert days_left() == 60
