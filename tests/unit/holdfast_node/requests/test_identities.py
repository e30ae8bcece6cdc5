"""What a caller with a request id learns from a failure."""

import pytest
from holdfast.errors import Outcome, Reason, error
from holdfast_node.requests import identities

FIELD = "request_id.not_after_ms"


@pytest.mark.parametrize(("attempts", "field"), [(Outcome.REFUSED, FIELD), (Outcome.UNKNOWN, "")])
def test_a_late_write_names_its_field_only_if_no_attempt_of_the_call_had_an_effect(attempts, field):
    """The packages retry it under a new id then. The field may come from a node that saw only one attempt."""
    late = error(Reason.TOO_LATE, "late", outcome=attempts, field=FIELD)

    explained = identities.explained(late, b"s" * 16)

    assert (explained.outcome, explained.field) == (Outcome.UNKNOWN, field)
