"""An access table that tests change as the placement leader does, and the callers that it identifies."""

from __future__ import annotations

import time

from holdfast.v1 import access_pb2 as pb
from holdfast_cli.access.signing import Signer
from holdfast_node.access import table as t
from holdfast_node.access.authorizer import Authorizer
from holdfast_node.access.changes import Change
from holdfast_node.requests.caller import Caller, Credentials

ONLY_DEVICE = [(t.DEVICE, "fleet", b"")]


class Cluster:
    """A table with rights on. The users `lamps` and `lamp-*` are administrators too."""

    def __init__(self):
        self.authorizer = Authorizer(t.AccessTable())
        self.admin = self.change("enable", None)["token"]
        right = pb.Right(permission=t.DEVICE, namespace="fleet")
        self.change("set_role", pb.SetRoleRequest(name="lamp", create=True, grant=[right]))
        for name in ("lamps", "lamp-*"):
            self.change("set_user", pb.SetUserRequest(name=name, create=True, grant=["lamp", "admin"]))

    def change(self, method, request, now_s=None):
        change = Change(self.authorizer.table, ["fleet"], int(1000 * (now_s or time.time())))
        answer = getattr(change, method)(request)
        change.finish(by_token=True)
        self.authorizer.use(self.authorizer.table.changed(change.rows))
        return answer

    def create(self, user="lamps", now_s=None, **fields):
        fields["never_expires"] = not fields.get("ttl_ms")
        return self.change("create_device_token", pb.CreateDeviceTokenRequest(user=user, **fields), now_s)

    def signer(self, user="lamps"):
        signer = Signer(None)
        return signer, self.create(user, public_key=signer.public_key)["token"].id

    def revoke(self, token_id, **fields):
        self.change("revoke_token", pb.RevokeTokenRequest(id=token_id, **fields))

    def caller(self, proof):
        is_token = isinstance(proof, str)
        credentials = Credentials(f"Bearer {proof}") if is_token else Credentials(holder=proof)
        return Caller(self.authorizer, credentials, lambda _: False)

    def forwarded(self, proof):
        text = self.caller(proof).vouched()
        assert text.isascii()
        return Caller(self.authorizer, Credentials(node_secret="s", acting_for=text), lambda _: True)

    def reaches(self, proof):
        """The device, on the first node and on the next one. None: it is refused on both."""
        first, second = (
            self.authorizer.identify(c.claim).grants for c in (self.caller(proof), self.forwarded(proof))
        )
        if first is None and second is None:
            return None
        assert (first.permissions, second.permissions, first.device) == (
            ONLY_DEVICE,
            ONLY_DEVICE,
            second.device,
        )
        return first.device
