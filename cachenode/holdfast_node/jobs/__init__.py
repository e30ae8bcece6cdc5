"""What a node knows of jobs: it lists them and reports those without a worker. See docs/design/jobs.md."""
