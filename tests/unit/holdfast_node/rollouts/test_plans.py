"""Which devices a request may ask for."""

import pytest
from holdfast.errors import InvalidError
from holdfast.v1.rollouts_pb2 import RolloutsStartRequest as Start
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.rollouts.plans import check_scope


@pytest.mark.parametrize("plan", [{}, {"selection": {}}, {"selection": {"prefix": ""}, "devices": []}])
def test_an_empty_selection_means_all_devices_only_if_the_request_says_so(plan):
    with pytest.raises(InvalidError, match="set all_devices"):
        check_scope(Start(plan=plan), SAFE_DEFAULTS_LEVEL)
    check_scope(Start(plan=plan, all_devices=True), SAFE_DEFAULTS_LEVEL)


def test_a_client_of_the_previous_release_selects_all_devices_until_the_upgrade_is_finalized():
    check_scope(Start(plan={"selection": {}}), SAFE_DEFAULTS_LEVEL - 1)
    with pytest.raises(InvalidError, match="set all_devices"):
        check_scope(Start(), SAFE_DEFAULTS_LEVEL - 1)
