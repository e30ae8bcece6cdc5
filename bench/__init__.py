"""Benchmarks. They run from a checkout; docs/measurements.md has the commands and results."""
