"""Builds and reads a host file: a tar archive of one host's configuration, key and certificates."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from holdfast._shared import host_port

from holdfast_cli.commands import CommandError

CONFIG: Final = "node.toml"
MODES: Final = {"ca.crt": 0o644, "node.key": 0o640, "node.crt": 0o644, CONFIG: 0o640}
"""The archive's files and their modes. The configuration may get a `join_token` later."""
FILE_BYTES_MAX: Final = 1 << 20
PORT: Final = 7400


class Host(NamedTuple):
    """A host of the cluster. `name` is a host name or an IP address, without brackets."""

    name: str
    port: int
    zone: str

    @property
    def address(self) -> str:
        return host_port.join(self.name, self.port)

    @property
    def stem(self) -> str:
        """The name of the host's files, without the extension."""
        return self.name.replace(":", "_") + (f"-{self.port}" if self.port != PORT else "")


def configuration(cluster: str, host: Host, hosts: Sequence[Host]) -> str:
    """Returns the text of a host's node.toml."""
    everywhere = "[::]" if ":" in host.name else "0.0.0.0"  # noqa: S104 - it has TLS
    zone = f'zone = "{host.zone}"\n' if host.zone else ""
    return f"""\
# All settings: docs/reference/config.md. `holdfast node install` keeps your changes.
cluster_id = "{cluster}"
# An empty node joins through these, or waits for `holdfast cluster init`.
seeds = "{",".join(sorted(each.address for each in hosts))}"
advertise = "{host.address}"
{zone}data_dir = "/var/lib/holdfast/data"

# A node for each core, on consecutive ports. All of them also listen on the shared port.
processes = "auto"
address = "{everywhere}:{host.port}"
shared_port = {host.port - 100}

[tls]
ca_file = "/etc/holdfast/ca.crt"
cert_file = "/etc/holdfast/node.crt"
key_file = "/etc/holdfast/node.key"
"""


def packed(files: Mapping[str, bytes]) -> bytes:
    """Packs the files into a tar archive. The same files always produce the same bytes."""
    with tarfile.open(fileobj=(out := io.BytesIO()), mode="w") as archive:
        for name, mode in MODES.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(files[name]), mode
            archive.addfile(entry, io.BytesIO(files[name]))
    return out.getvalue()


def read(path: Path) -> dict[str, bytes]:
    """Reads the files in MODES from an archive into memory, or raises CommandError."""
    files = {}
    try:
        with tarfile.open(path, "r:") as archive:
            for name in MODES:
                entry = archive.getmember(name)
                content = archive.extractfile(entry) if entry.isfile() else None
                if content is None or entry.size > FILE_BYTES_MAX:
                    raise KeyError(name)  # noqa: TRY301 - the same message as for a missing file
                files[name] = content.read()
    except tarfile.TarError, KeyError:
        raise CommandError(
            f"{path} is not a file from `holdfast cluster prepare`, which has {', '.join(MODES)} of at most"
            " 1 MiB each: copy it again"
        ) from None
    return files
