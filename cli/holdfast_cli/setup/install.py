"""`holdfast node install`: installs a host file, a user and a systemd unit, and starts the service."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import sys
import time
from pathlib import Path
from typing import Final

import click

from holdfast_cli.commands import CommandError, Options, output_option
from holdfast_cli.output import print_notes, print_result
from holdfast_cli.safe_files import replacing
from holdfast_cli.server import requirements
from holdfast_cli.setup import host_file

EXAMPLES = """
# Run this as root on the host cache-1
$ /opt/holdfast/bin/holdfast node install cache-1.tar
"""

USER: Final = "holdfast"
FOLDER: Final = Path("/etc/holdfast")
STATE: Final = Path("/var/lib/holdfast")
UNIT: Final = Path("/etc/systemd/system/holdfast.service")
DISKS: Final = Path("/etc/systemd/system/holdfast.service.d/disks.conf")
_DISKS_HEAD: Final = """\
# Written by `holdfast node install`. Without its data disk, a node would join its cluster as a new one.
# If you move the data off a disk, delete its line and run `systemctl daemon-reload`.
[Unit]
"""
_PROGRAM: Final = "/opt/holdfast/bin/holdfast"
"""The program path in the bundled unit file, which `install` replaces with the real one."""
_CAUSE_LINES_MAX: Final = 10


@click.argument("file", type=click.Path(path_type=Path, exists=True, dir_okay=False))
@click.option("--replace", is_flag=True, help="Also replace the host's node.toml, and accept a different CA.")
@output_option
def install(options: Options, file: Path, replace: bool) -> None:
    """Installs a file from `holdfast cluster prepare` on this host, and starts the service.

    The command creates the user holdfast, the files in /etc/holdfast and the systemd unit holdfast.service. A
    node without data then joins its cluster, or waits for `holdfast cluster init`. If a node cannot start,
    the command fails. If the data is on a separate disk, the service starts only while that disk is mounted.

    It is safe to run again: it keeps the data and your node.toml, and does not restart a running node. A
    running node picks up new certificates automatically.
    """
    requirements.check_for_production()
    files = host_file.read(file)
    keeps_config = _check_config(file, files[host_file.CONFIG], replace)
    if not replace:
        _check_authority(file, files["ca.crt"])
    _check_host(file)
    changed = _make_user()
    if not FOLDER.exists():
        FOLDER.mkdir()
        FOLDER.chmod(0o755)  # regardless of the umask
    if not STATE.exists():
        STATE.mkdir(mode=0o700)
    shutil.chown(STATE, USER, USER)
    for name, mode in host_file.MODES.items():
        if not (keeps_config and name == host_file.CONFIG):
            changed += _write(FOLDER / name, files[name], mode, USER)
    unit = Path(__file__).with_name(UNIT.name).read_text(encoding="utf-8")
    program = Path(sys.executable).with_name("holdfast")
    command = str(program) if program.exists() else f"{sys.executable} -m holdfast_cli"
    changed += _write(UNIT, unit.replace(_PROGRAM, command).encode(), 0o644, "root")
    changed += _require_disks(_data_dir())
    _run("systemctl", "daemon-reload")
    status = _start_service()
    done = f"changed: {', '.join(changed)}" if changed else "no change: this was already the case"
    result = {"changed": bool(changed), "changes": changed, "status": status}
    print_result(options, result, f"the service is started; {done}")
    if status:
        print_notes(options, status)
    config = FOLDER / host_file.CONFIG
    if keeps_config and config.read_bytes() != files[host_file.CONFIG]:
        print_notes(options, f"{config} differs from the one in {file}, and is kept; --replace replaces it")
    elif replace and str(config) in changed:
        print_notes(
            options, "a node that was running uses the new node.toml after `systemctl restart holdfast`"
        )


def _data_dir() -> Path:
    from holdfast_node.config import load

    return load(FOLDER / host_file.CONFIG).data_dir.resolve()


def _require_disks(data_dir: Path) -> list[str]:
    """Makes the service start only while the disk of `data_dir` is mounted, and returns what has changed.

    The unit's RequiresMountsFor covers only the disks in /etc/fstab. Earlier lines are kept, because the disk
    may be missing right now.
    """
    mount_points = _mount_points()
    disk = next((path for path in (data_dir, *data_dir.parents) if path in mount_points), None)
    if disk is None or disk == Path("/"):
        return []
    text = DISKS.read_text(encoding="utf-8") if DISKS.exists() else _DISKS_HEAD
    line = f"AssertPathIsMountPoint={disk}".replace("%", "%%")
    if line in text.splitlines():
        return []
    DISKS.parent.mkdir(exist_ok=True)
    DISKS.parent.chmod(0o755)  # regardless of the umask
    return _write(DISKS, f"{text.rstrip()}\n{line}\n".encode(), 0o644, "root")


def _mount_points() -> set[Path]:
    """Returns what systemd counts as mount points. `os.path.ismount` differs for Btrfs and bind mounts."""
    listed = json.loads(_run("findmnt", "--json", "--list", "--output=TARGET"))
    return {Path(each["target"]) for each in listed["filesystems"]}


def _start_service() -> str:
    """Starts the service, waits until systemd considers it started, and returns its status text.

    Raises CommandError if the service does not start.
    """
    began = time.time()
    try:
        _run("systemctl", "enable", "--now", UNIT.stem)
    except CommandError as failure:
        if not (cause := _cause_in(_journal_since(began))):
            raise
        advice = "systemd keeps trying: correct the cause, and run this again"
        if "203/EXEC" in cause:
            advice = f"The service cannot read a Python in a home directory, and this one is in {sys.prefix}"
        message = (
            f"the service has not started:\n{cause}\n{advice}. `journalctl -u holdfast` has the whole log"
        )
        raise CommandError(message) from failure
    return _run("systemctl", "show", "--property=StatusText", "--value", UNIT.stem).strip()


def _journal_since(moment: float) -> str:
    """Returns the service's log since `moment`, or an empty string if it cannot be read."""
    try:
        _run("journalctl", "--sync")
        return _run("journalctl", "--quiet", "--output=cat", f"--unit={UNIT.stem}", f"--since=@{moment:.3f}")
    except CommandError, OSError:
        return ""


def _cause_in(journal: str) -> str:
    """Extracts the nodes' reasons for refusing to start from the journal.

    If there are none, as after a crash or a timeout, it returns the last lines.
    """
    lines = [line for line in journal.splitlines() if "stopped before it was ready" not in line]
    refusals = [line.removeprefix("holdfast: ") for line in lines if line.startswith("holdfast: ")]
    return "\n".join(list(dict.fromkeys(refusals or lines))[-_CAUSE_LINES_MAX:])


def _check_host(file: Path) -> None:
    if not re.fullmatch(r"[\w/.+-]+", sys.executable):
        raise CommandError(f"a unit cannot name {sys.executable!r}: install into a path like /opt/holdfast")
    if os.geteuid():
        raise CommandError(f"only root can create the user {USER} and its unit: run this with sudo")
    if shutil.which("systemctl") is None:
        raise CommandError(
            f"this host has no systemd. Unpack the file with `tar -xf {file} -C {FOLDER}`, and let your"
            f" service manager run `holdfast serve --config {FOLDER / host_file.CONFIG}`"
        )
    _check_readable()


def _check_readable() -> None:
    """Checks that the service's user can read the installed program.

    Under a strict umask, venv and pip create files that only their owner can read.
    """
    for path in (Path(sys.prefix), Path(__file__)):
        stat = path.stat()
        if not stat.st_mode & 0o004 and (stat.st_uid, stat.st_gid) == (os.geteuid(), os.getegid()):
            raise CommandError(f"the user {USER} could not read {path}: run `chmod -R a+rX {sys.prefix}`")


def _check_config(file: Path, text: bytes, replace: bool) -> bool:
    """Checks the new configuration against this host, and returns whether the old one is kept.

    Raises CommandError if the file does not belong on this host.
    """
    import tomllib

    from holdfast_node.config import ConfigError, from_mapping, load
    from holdfast_node.node.data_directory import DataDirectory, DirectoryRefusedError

    path = FOLDER / host_file.CONFIG
    try:
        new = from_mapping(tomllib.loads(text.decode()))
        old = load(path) if path.exists() and not replace else None
        owner = DataDirectory.peek(new.data_dir) if old is None else None
        before = new.data_dir
        with contextlib.suppress(ConfigError):  # --replace is also for a file that is broken
            before = load(path).data_dir if replace and path.exists() else before
        strands_data = before.resolve() != new.data_dir.resolve() and DataDirectory.peek(before) is not None
    except (ConfigError, DirectoryRefusedError, ValueError) as error:
        raise CommandError(f"{file} is not installed: {error}") from None
    if strands_data:
        raise CommandError(
            f"this host has its data in {before}, but {file} names {new.data_dir}, so it would start empty:"
            f" stop the node and move the data there, or change {path} by hand"
        )
    if old is not None and (old.advertise != new.advertise or old.cluster_id not in ("", new.cluster_id)):
        raise CommandError(
            f"{file} is for {new.advertise} in cluster {new.cluster_id!r}, but {path} is for {old.advertise}"
            f" in {old.cluster_id!r}: use the file for this host, or add --replace"
        )
    if owner is not None and owner.cluster_id != new.cluster_id:
        raise CommandError(
            f"{file} is for cluster {new.cluster_id!r}, but {new.data_dir} has data of {owner.cluster_id!r}:"
            " use the file for that cluster, or move the directory away"
        )
    return old is not None


def _check_authority(file: Path, bundle: bytes) -> None:
    """Refuses a host file that has no CA in common with the installed ca.crt.

    A running node loads new certificates immediately, and loses its cluster if another CA issued them.
    """
    path = FOLDER / "ca.crt"
    old, new = (
        set(re.findall(rb"BEGINCERTIFICATE-----([^-]+)", b"".join(text.split())))
        for text in (path.read_bytes() if path.exists() else b"", bundle)
    )
    if old and old.isdisjoint(new):
        raise CommandError(
            f"{file} has none of the CAs in {path}, so the node would lose its cluster: run `holdfast cluster"
            " prepare` with the folder of the cluster's CA. For a new cluster, add --replace"
        )


def _make_user() -> list[str]:
    import pwd  # exists on Unix only

    try:
        pwd.getpwnam(USER)
    except KeyError:
        _run("useradd", "--system", "--user-group", "--shell", "/usr/sbin/nologin", USER)
        return [f"user {USER}"]
    return []


def _write(path: Path, data: bytes, mode: int, group: str) -> list[str]:
    """Installs a file unless it is up to date, and returns a list with its path if it changed.

    A running node never sees a file that it cannot read.
    """
    import grp  # exists on Unix only

    if path.exists() and path.read_bytes() == data:
        stat = path.stat()
        if (stat.st_mode & 0o777, stat.st_gid) == (mode, grp.getgrnam(group).gr_gid):
            return []
    with replacing(path, mode) as file:
        shutil.chown(file.name, "root", group)
        file.write(data)
    return [str(path)]


def _run(*command: str) -> str:
    import subprocess

    ended = subprocess.run(command, capture_output=True, errors="replace", check=False)  # noqa: S603
    if ended.returncode:
        raise CommandError(f"`{' '.join(command)}` has failed: {ended.stderr.strip().rstrip('.')}")
    return ended.stdout
