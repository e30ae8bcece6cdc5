"""The kind of job `rollout`. See docs/internals/rollouts.md."""
