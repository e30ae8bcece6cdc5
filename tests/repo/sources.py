"""Lists the repository's own files for tests that read them as text or as syntax trees.

Walks the working tree, so that new files are checked before they are committed. Generated stubs, caches and
the virtual environment are left out.
"""

from __future__ import annotations

import ast
import gc
from collections.abc import Iterator
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Top-level folder -> its import package.
PACKAGES = {
    "client": "holdfast",
    "cli": "holdfast_cli",
    "raft": "holdfast_raft",
    "cachenode": "holdfast_node",
    "worker": "holdfast_worker",
    "chaos": "holdfast_chaos",
}
BUILT = {"__pycache__", "node_modules", "target", "dist", "generated"}
TEXT = {".py", ".pyi", ".md", ".toml", ".yaml", ".yml", ".proto", ".service", ".json", ".sh", ""}


def is_generated(path: Path) -> bool:
    """Whether a file is generated (the stubs)."""
    return "_pb2" in path.name


def _walk(top: Path) -> Iterator[Path]:
    for path in sorted(top.iterdir()):
        if path.name in BUILT or path.name.endswith((".egg-info", "_cache")):
            continue
        if path.is_dir():
            yield from _walk(path)
        elif path.is_file():
            yield path


@cache
def package_files() -> tuple[Path, ...]:
    """All Python files of the packages, without stubs."""
    found = (path for top, package in PACKAGES.items() for path in _walk(ROOT / top / package))
    return tuple(path for path in found if path.suffix == ".py" and not is_generated(path))


@cache
def scripts_of_tests() -> tuple[Path, ...]:
    """All Python files under tests/ and bench/."""
    return tuple(path for top in ("tests", "bench") for path in _walk(ROOT / top) if path.suffix == ".py")


@cache
def text_files() -> tuple[Path, ...]:
    """All text files that belong in a commit."""
    tops = (*PACKAGES, "tests", "bench", "proto", "deploy", "docs", ".ci")
    below = (path for top in tops if (ROOT / top).is_dir() for path in _walk(ROOT / top))
    # In a linked worktree, .git is a file.
    above = (path for path in sorted(ROOT.iterdir()) if path.is_file() and path.name != ".git")
    return tuple(path for path in (*above, *below) if path.suffix in TEXT)


@cache
def syntax(path: Path) -> ast.Module:
    """The file's syntax tree."""
    tree = ast.parse(path.read_text(encoding="utf-8"), str(path))
    gc.freeze()  # the trees stay, and every later collection would scan their million nodes
    return tree


@cache
def nodes(path: Path) -> tuple[ast.AST, ...]:
    """All nodes of the file's syntax tree."""
    return tuple(ast.walk(syntax(path)))


def shown(path: Path) -> str:
    """The path relative to the repository."""
    return path.relative_to(ROOT).as_posix()


def module_name(path: Path) -> str:
    """The dotted name under which a file is imported."""
    parts = path.relative_to(ROOT).with_suffix("").parts[1:]
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def _statements(node: ast.AST) -> Iterator[ast.AST]:
    """At any depth. They are a tenth of all nodes."""
    for field in ("body", "orelse", "finalbody", "handlers", "cases"):
        for inner in getattr(node, field, ()):
            yield inner
            yield from _statements(inner)


@cache
def imports(path: Path) -> frozenset[str]:
    """The dotted names of all imports of a file. `from a import b` counts as a and a.b."""
    found: set[str] = set()
    for node in _statements(syntax(path)):
        if isinstance(node, ast.Import):
            found.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            found.add(node.module)
            found.update(f"{node.module}.{alias.name}" for alias in node.names)
    return frozenset(found)
