"""Verbs about who may do what, and who did it: auth, user, role, token, history."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "auth", "history", "role", "signing", "token", "user")
