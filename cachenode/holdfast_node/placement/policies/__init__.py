"""The planner's policies, which are pure functions from a view of the cluster to proposals."""
