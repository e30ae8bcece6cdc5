"""The node's side of jobs: listing them, and reporting jobs without a worker. See docs/design/jobs.md."""
