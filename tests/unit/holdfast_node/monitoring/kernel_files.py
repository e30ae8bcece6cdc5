"""Writes files in place of those in /proc and /sys."""

from __future__ import annotations

from pathlib import Path


def write(root: Path, files: dict[str, object]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{text}\n")
