"""`holdfast worker`: runs the long jobs of a cluster, on top of the SDK. See docs/internals/jobs.md.

To add a kind of job, read run.py and name the kind in holdfast/_shared/jobs/kinds.py.
Importing this package loads nothing.
"""
