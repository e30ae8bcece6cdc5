"""The floor: the lowest feature level at which this release works with a cluster.

It is the level of the release before this one. Nodes, workers and clients assume all that it offers, and
keep no code for a cluster below it. See docs/internals/feature-levels.md.
"""

from __future__ import annotations

from typing import Final

from holdfast.errors import HoldfastError, Reason, error

LEVEL_MIN: Final = 8
RELEASE_MIN: Final = "0.7.0"
"""The release whose highest feature level is `LEVEL_MIN`."""

CURE: Final = (
    f"upgrade its nodes to {RELEASE_MIN} and run `holdfast cluster upgrade --finalize`, or stop all its nodes"
    " and then start them with this release"
)
"""How an operator brings a cluster up to the floor."""


def too_old(address: str, feature_level: int) -> HoldfastError:
    """Returns the MethodNotSupportedError with which a client refuses a cluster below the floor."""
    message = f"the cluster at {address} is too old for this client (feature level {feature_level}): {CURE}"
    return error(Reason.INVALID, message, field="method")
