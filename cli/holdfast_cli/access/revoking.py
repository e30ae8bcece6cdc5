"""What `token revoke` and `certs revoke` share: shutting out a device by its name."""

from __future__ import annotations

import click
from holdfast._shared.device_names import name_problem, revocation_key

from holdfast_cli.access.calls import ask, change
from holdfast_cli.commands import Options, note


def key_of(device: str) -> str:
    """Returns the device's entry in the list of revoked keys."""
    if problem := name_problem(device):
        raise click.UsageError(problem)
    return revocation_key(device)


def revoke_device(options: Options, device: str) -> None:
    """Shuts out all tokens and certificates of a device."""
    done = f"all tokens and certificates of device {device!r} are refused, also those that are made later"
    name = revocation_name(f"device {device}")
    change(options, "RevokeCertificate", done, key=key_of(device), name=name)
    if not ask(options, "GetAccess")["enabled"]:
        note("warning: this has no effect while rights are off. `certs revoke FILE` has")


def revocation_name(text: str) -> str:
    """Cuts the text to the length that a revocation can store."""
    return "".join(filter(str.isprintable, text)).encode()[:128].decode(errors="ignore")
