"""The certificates of a deleted user identify nobody, whoever gets its name or matches it."""

from __future__ import annotations

import time
from datetime import timedelta

import pytest
from holdfast._shared.network.revoked import keys_of
from holdfast._shared.network.x509 import fields_of
from holdfast.v1 import access_pb2 as pb
from holdfast_cli.certs import authority
from holdfast_node.access import table as t
from holdfast_node.access.authorizer import ANONYMOUS
from holdfast_node.access.identity import Certificate, Holder
from holdfast_node.requests.caller import Caller, Credentials

from tests.certificates import CLIENT, Certificates, issue
from tests.unit.holdfast_node.access.table_cluster import Cluster

DAY_S = 86_400


class Site(Cluster):
    """Users are deleted a day ago. Certificates are issued before that, unless they are new."""

    def __init__(self, folder):
        super().__init__()
        self.certificates = Certificates(folder)

    def run(self, *steps):
        """A step is +NAME to create a user, or -NAME to delete one."""
        for step in steps:
            if step[0] == "+":
                self.change("set_user", pb.SetUserRequest(name=step[1:], create=True, grant=["lamp"]))
            else:
                self.change("delete_user", pb.DeleteUserRequest(name=step[1:]), time.time() - DAY_S)

    def issue(self, *, is_new=False):
        self.certificates.client("any", 0 if is_new else -2)
        return self.certificates.authority.folder / "any.crt"

    def accepts(self, file, holder, authorization=None):
        """The first node and the one that it forwards to must agree."""
        keys = keys_of([fields_of(authority.encoded(file))])
        certificate = Certificate(keys, "", (), 0, frozenset(), "", "")
        first = Caller(self.authorizer, Credentials(authorization, None, "", certificate, holder), bool)
        headers = Credentials(node_secret="s", acting_for=first.vouched(), evidence=first.evidence())
        second = Caller(self.authorizer, headers, bool)
        (answer,) = {self.authorizer.identify(each.claim).grants is not None for each in (first, second)}
        return answer


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


@pytest.mark.parametrize(
    ("steps", "holder"),
    [
        ("+ab -ab +ab", Holder("ab")),
        ("+a* +ab -ab", Holder("ab")),
        ("+ab -ab +*", Holder("ab")),
        ("+a* -a* +a*", Holder("ab")),
        ("+a* +* -a*", Holder("ab")),
        ("+a* -a* +ab", Holder("ab")),
        ("+* -* +ab*", Holder("abc")),
        ("+ab -ab +ab", Holder("ab", device="d")),
        ("+a* -a* +a*", Holder("a*", device="a:1")),
        ("+a* -a* +a*", Holder(ANONYMOUS, device="a:1")),
    ],
)
def test_only_a_new_certificate_works_after_a_deletion(site, steps, holder):
    site.run(*steps.split())

    assert not site.accepts(site.issue(), holder)
    assert site.accepts(site.issue(is_new=True), holder)


@pytest.mark.parametrize("steps", ["+a* +ab -a*", "+a* +* -* +ab", "+ab +abc -abc", "+a* +ac -ac"])
def test_the_certificates_of_other_users_keep_working(site, steps):
    site.run(*steps.split())

    assert site.accepts(site.issue(), Holder("ab"))


def test_a_renewal_does_not_make_a_certificate_new(site):
    file = site.issue()
    site.run("+ab", "-ab", "+ab")

    for _ in range(2):
        assert not site.accepts(site.certificates.authority.renew(file, timedelta(1)), Holder("ab"))


@pytest.mark.parametrize(("age_s", "is_accepted"), [(2 * DAY_S, False), (60, True)])
def test_a_certificate_of_another_ca_is_as_old_as_its_validity(site, tmp_path, age_s, is_accepted):
    site.run("+ab", "-ab", "+ab")
    issued = issue(tmp_path, "ab", usages=[CLIENT], age_s=age_s)

    assert site.accepts(tmp_path / issued.file, Holder("ab")) is is_accepted


def test_a_token_still_decides_who_the_user_is(site):
    site.run("+ab", "-ab", "+cd")
    secret = site.change("create_token", pb.CreateTokenRequest(user="cd", ttl_ms=10**6))["secret"]

    assert site.accepts(site.issue(), Holder("ab"), f"Bearer {secret}")


def test_a_name_has_one_revocation_which_can_be_undone(site):
    site.run("+ab", "-ab", "+ab", "-ab", "+ab")
    (revocation,) = site.authorizer.table.each(t.REVOKED)

    site.change("unrevoke_certificate", pb.UnrevokeCertificateRequest(key=revocation.key))

    assert site.accepts(site.issue(), Holder("ab"))
