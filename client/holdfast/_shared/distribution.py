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
    return _version_of(NAME) or "unknown"  # a source tree that is not installed


def conflict() -> str | None:
    """Returns advice if a distribution named `holdfast` is also installed, or else None.

    Release 0.1.0 used that name, as the unrelated project does. Its files have the same names as ours, so
    uninstalling it later would remove them.
    """
    if _version_of(NAME) is None or _version_of("holdfast") is None:
        return None
    return (
        f"the distribution holdfast is installed beside {NAME} and shares its files;"
        f" run `pip uninstall holdfast {NAME}`, then install {NAME} again"
    )


def _version_of(distribution: str) -> str | None:
    from importlib import metadata

    try:
        return metadata.version(distribution)
    except metadata.PackageNotFoundError:
        return None
