"""Watches a node: its metrics and health for operators and probes over HTTP, and the CPU left on its host."""
