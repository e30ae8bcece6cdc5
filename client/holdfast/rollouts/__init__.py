"""The rollout API, `client.rollouts`, and its result types. See docs/guide/rollouts.md."""

from holdfast.rollouts._client import BlockingRollouts, Rollouts
from holdfast.rollouts._results import Rollout, RolloutDevice

__all__ = ["BlockingRollouts", "Rollout", "RolloutDevice", "Rollouts"]
