"""Runs of namespaces that follow tables of PostgreSQL, while workers, nodes and the database fail."""
