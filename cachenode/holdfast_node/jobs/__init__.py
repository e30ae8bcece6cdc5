"""The node's side of jobs: listing them, and reporting jobs without a worker. See docs/internals/jobs.md."""
