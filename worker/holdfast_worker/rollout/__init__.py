"""The job that rolls a change out to devices in stages. See docs/internals/rollouts.md."""
