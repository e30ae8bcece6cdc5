"""Commands for access control and auditing: `auth`, `user`, `role`, `token` and `history`."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "auth", "history", "role", "signing", "token", "user")
