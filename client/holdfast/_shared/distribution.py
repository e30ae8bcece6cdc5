"""The installed distribution, `holdfast-cache`: its version, and how to install its extras.

On PyPI, `holdfast` is another project. Only the import package and the command have that name.

The metadata is imported when it is needed: that takes some milliseconds, and most commands never ask.
"""

from __future__ import annotations

from functools import cache

NAME = "holdfast-cache"


def install_command(extra: str) -> str:
    """Returns the command that adds an extra to this installation, quoted for every shell."""
    return f"pip install '{NAME}[{extra}]'"


@cache
def installed_version() -> str:
    """Returns the version in the package metadata, or "unknown" if there is none."""
    from importlib import metadata

    try:
        return metadata.version(NAME)
    except metadata.PackageNotFoundError:
        return "unknown"  # a source tree that is not installed
