"""holdfast_cli.backup.restore: what a failed `--abort` claims."""

from __future__ import annotations

import pytest
from holdfast._admin.methods import Admin
from holdfast.errors import Reason, error
from holdfast.types import Outcome
from holdfast.v1 import backup_pb2 as pb
from holdfast_cli.backup import restore
from holdfast_cli.commands import CommandError, run


class Unfinished(Admin):
    """A cluster with an unfinished restore, in which one method fails."""

    timeout_s = 0.001

    def __init__(self, failing, problem):
        self.failing, self.problem = failing, problem

    async def call(self, method, request, *, timeout_s=None):
        if method is self.failing:
            raise self.problem
        begun = pb.Restore(id=1, namespaces=["shop"], staged=["shop"])
        if method is Admin.get_catalog:
            return pb.GetCatalogResponse(restore=begun, catalog={"namespaces": [{"name": "shop"}]})
        return pb.BeginRestoreResponse(restore=begun) if method is Admin.begin_restore else method.response()


@pytest.mark.parametrize(
    ("failing", "outcome", "exit_code"),
    [
        (Admin.begin_restore, Outcome.REFUSED, 3),
        (Admin.begin_restore, Outcome.UNKNOWN, 4),
        (Admin.end_restore, Outcome.REFUSED, 4),
    ],
)
def test_an_abort_is_only_refused_if_it_has_changed_nothing(failing, outcome, exit_code):
    """Before its last step it has emptied the namespaces."""
    with pytest.raises(CommandError) as failed:
        run(restore.abort(Unfinished(failing, error(Reason.NO_QUORUM, "no majority", outcome=outcome))))

    assert failed.value.exit_code == exit_code
