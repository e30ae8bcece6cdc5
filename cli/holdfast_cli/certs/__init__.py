"""`holdfast certs`: a private certificate authority in a folder."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "authority", "brokers", "command", "records", "revocations", "subjects")
