"""Monitoring of a node: its metrics, its health probes, and the spare CPU of its host."""
