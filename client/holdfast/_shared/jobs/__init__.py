"""Job records, and explanations of why a job does not run, for workers, nodes and commands."""
