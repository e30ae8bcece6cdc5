"""The service holdfast.v1.Rollouts."""
