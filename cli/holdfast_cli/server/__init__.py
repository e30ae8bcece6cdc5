"""Verbs that run nodes or read their files: dev, serve, wal."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(
    __name__, "dev", "dev_bridge", "dev_security", "dev_worker", "mosquitto", "serve", "supervisor", "wal"
)
