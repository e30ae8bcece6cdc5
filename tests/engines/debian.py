"""Builds the disk of a Debian guest with systemd and Docker, once, from this machine's mirror."""

from __future__ import annotations

import hashlib
import shutil
import sys
from pathlib import Path

from tests.engines.steps import CACHE, require, run

RELEASE = "bookworm"
# The cloud kernel has NVMe and ext4 built in, so it needs no initrd.
PACKAGES = "systemd-sysv,udev,dbus,linux-image-cloud-amd64,ca-certificates,iproute2,procps,docker.io,iptables"
BOOTED = "the shell has started"
SHELL_UNIT = f"""\
[Unit]
Description=A shell on the second serial port
[Service]
Environment=HOME=/root
ExecStart=/bin/sh -c 'exec </dev/ttyS1 >/dev/ttyS1 2>&1; stty raw -echo clocal; echo {BOOTED}; cat | bash'
"""


def mirror() -> str:
    """The address from which apt gets Debian's packages on this machine."""
    found = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Origin: Debian", "Label: Debian")
    if not found:
        raise SystemExit("apt knows no mirror of Debian: add one to its sources, and run `apt-get update`")
    return found.split()[0]


def build() -> Path:
    """Returns a folder with the guest's files in `root`, and the same as the disk `root.img`."""
    recipe = hashlib.sha256(f"{PACKAGES}{SHELL_UNIT}{sys.version}".encode()).hexdigest()[:8]
    folder = CACHE / f"{RELEASE}-{recipe}"
    if (folder / "root.img").exists():
        return folder
    require(mmdebstrap="mmdebstrap", mke2fs="e2fsprogs")
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    root = folder / "root"
    own_mounts = ["unshare", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"]
    options = ["--variant=apt", "--dpkgopt=force-unsafe-io", f"--include={PACKAGES}"]
    run(*own_mounts, "mmdebstrap", *options, RELEASE, root, mirror())
    shutil.copytree(sys.base_prefix, root / "usr/local/python", symlinks=True)  # Debian's own is too old
    (root / "usr/local/bin/python3.15").symlink_to("../python/bin/python3.15")
    (root / "etc/hostname").write_text("guest\n")
    (root / "etc/hosts").write_text("127.0.0.1 localhost guest\n")
    (root / "etc/resolv.conf").write_text("")
    units = root / "etc/systemd/system"
    for pattern in ("*.wants/docker*", "*.wants/containerd*", "*.wants/*.timer"):  # emulation is slow enough
        for link in units.glob(pattern):
            link.unlink()
    (units / "shell.service").write_text(SHELL_UNIT)
    (units / "multi-user.target.wants/shell.service").symlink_to("../shell.service")
    run("mke2fs", "-q", "-t", "ext4", "-d", root, folder / "root.new", "16G")
    (folder / "root.new").rename(folder / "root.img")
    return folder
