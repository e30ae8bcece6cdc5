"""`holdfast backup`: copies a cluster to a folder or an object store, and back.

See docs/internals/recovery.md.
"""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "command", "create", "encryption", "inventory", "restore", "store")
