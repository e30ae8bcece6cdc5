"""The kind of job `rollout`. See docs/design/rollouts.md."""
