"""The cases that all four clients must answer alike."""

from __future__ import annotations

import json
from pathlib import Path

VECTORS = json.loads((Path(__file__).parents[3] / "client/vectors.json").read_text(encoding="utf-8"))
