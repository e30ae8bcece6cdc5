"""Runs the units of deploy/ and `holdfast node install` of this checkout under systemd. Needs root.

The guest stands for three hosts, each with an address, ports and a unit of its own. `node install` sets up
the first, which runs two processes. The other two get copies of the unit that it has written.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import sys
from pathlib import Path

from tests.engines import debian
from tests.engines.guest import RAFT_TIMING, Guest, booted
from tests.engines.steps import CACHE, DEPLOY, ROOT, Steps, run

HOSTS = {"holdfast": "127.0.0.11:7400", "holdfast-2": "127.0.0.12:7420", "holdfast-3": "127.0.0.13:7440"}
"""By their units."""
UNITS = "/etc/systemd/system"
SERVING = "caught up and serving"
INSTALL = "holdfast node install certs/127.0.0.11.tar"
SHORT_TIMEOUT_S = 100
"""Less than the time by which a node extends its start."""


def make_files() -> Path:
    """The guest's /opt: the program as the guide installs it, deploy/, and what `cluster prepare` makes."""
    root, files = debian.build() / "root", CACHE / "systemd-files"
    wheels = files / f"wheels-{hashlib.sha256((ROOT / 'pyproject.toml').read_bytes()).hexdigest()[:8]}"

    def in_guest(commands: str) -> None:  # by chroot, which is much faster than emulation
        script = f'mount --bind {files} {root}/opt; exec chroot {root} sh -ec "$0"'
        path = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        run("unshare", "--mount", "sh", "-ec", script, commands, env={"PATH": path})

    if not (wheels / "complete").exists():
        shutil.rmtree(files, ignore_errors=True)
        run(sys.executable, "-m", "pip", "wheel", "--wheel-dir", wheels, f"{ROOT}[server]")
        in_guest("python3.15 -m venv /opt/holdfast")
        (wheels / "complete").touch()
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", wheels, cwd=ROOT)
    for name in ("operator", "deploy"):
        shutil.rmtree(files / name, ignore_errors=True)
    shutil.copytree(DEPLOY, files / "deploy")
    in_guest(f"""
        export PATH=/opt/holdfast/bin:$PATH HOLDFAST_CONFIG=/opt/operator/contexts.toml
        pip uninstall --yes holdfast-cache
        pip install --no-index --find-links /opt/{wheels.name} 'holdfast-cache[server]'
        mkdir /opt/operator; cd /opt/operator
        holdfast cluster prepare prod {" ".join(HOSTS.values())}
    """)
    return files


def show(guest: Guest, unit: str, name: str) -> str:
    return guest.run(f"systemctl show --value --property {name} {unit}")


def override(guest: Guest, unit: str, name: str, *lines: str) -> None:
    """As `systemctl edit`."""
    guest.write(f"{UNITS}/{unit}.service.d/{name}.conf", "\n".join(("[Service]", *lines)))
    guest.run("systemctl daemon-reload")


def listens(guest: Guest, port: int) -> bool:
    return bool(guest.run(f"ss --no-header --listening --tcp --numeric sport = :{port}"))


def install(guest: Guest, steps: Steps) -> None:
    timing = [f"Environment={name}={value}" for name, value in RAFT_TIMING.items()]
    override(guest, "holdfast", "test", *timing, "Environment=HOLDFAST_PROCESSES=2")
    with steps.step("`node install` fails with the cause if a node cannot start") as seen:
        guest.run("systemd-run --unit squatter systemd-socket-activate --listen 0.0.0.0:7400 true")
        guest.wait_for("ss -Hltn sport = :7400 | grep -q .")
        code, seen["output"] = guest.attempt(INSTALL)
        assert code
        assert "cannot listen on 0.0.0.0:7400" in seen["output"]
        guest.run("systemctl stop holdfast squatter")
    with steps.step("`node install` returns while an empty host waits, and says so") as seen:
        seen["output"] = guest.run(INSTALL)
        assert "holdfast cluster init" in seen["output"]
        assert show(guest, "holdfast", "ActiveState") == "active"
    with steps.step("three hosts become a cluster"):
        for unit, address in list(HOSTS.items())[1:]:
            override(guest, unit, "test", *timing)
            guest.run(rf"""
                mkdir /etc/{unit}; tar -xf certs/{address.replace(":", "-")}.tar -C /etc/{unit}
                cp {UNITS}/holdfast.service {UNITS}/{unit}.service
                sed -i -E 's#(/etc/|/var/lib/|StateDirectory=)holdfast#\1{unit}#' \
                    /etc/{unit}/node.toml {UNITS}/{unit}.service
                chown -R holdfast /etc/{unit}; systemctl daemon-reload; systemctl start {unit}
            """)
        guest.run("holdfast cluster init --timeout 2m --wait 10m; holdfast put greeting hello --timeout 1m")


def restart(guest: Guest, steps: Steps) -> None:
    with steps.step(
        "in a rolling restart, each `systemctl restart` returns when all its nodes serve"
    ) as seen:
        for unit, address in HOSTS.items():
            guest.run(f"systemctl restart {unit}")
            seen[unit] = show(guest, unit, "StatusText")
            assert SERVING in seen[unit]
            assert listens(guest, int(address.rpartition(":")[2]))
            assert listens(guest, 7401)
    with steps.step("all hosts stop cleanly"):
        guest.run(f"systemctl stop {' '.join(HOSTS)}")
        assert {show(guest, unit, "Result") for unit in HOSTS} == {"success"}
    with steps.step("a start with progress outlasts TimeoutStartSec; without a majority, it ends") as seen:
        override(guest, "holdfast-2", "short", f"TimeoutStartSec={SHORT_TIMEOUT_S}")
        guest.set_up(f"overdue=$((SECONDS + {SHORT_TIMEOUT_S + 10}))")
        guest.run("systemctl start --no-block holdfast-2")
        guest.wait_for("systemctl show --property StatusText holdfast-2 | grep -q 'no majority'")
        pid = show(guest, "holdfast-2", "MainPID")
        guest.run(f"kill -STOP {pid}")
        guest.wait_for("[ $SECONDS -gt $overdue ]")
        assert show(guest, "holdfast-2", "ActiveState") == "activating"
        guest.run(f"kill -CONT {pid}; systemctl start holdfast-2")
        seen["status"] = show(guest, "holdfast-2", "StatusText")
        assert "no majority" in seen["status"]
        assert show(guest, "holdfast-2", "MainPID") == pid
    with steps.step("the other hosts start one by one, one with Type=exec, and the data is there"):
        override(guest, "holdfast-3", "earlier", "Type=exec", "NotifyAccess=none")
        guest.run("systemctl start holdfast-3; systemctl start holdfast")
        guest.wait_for("ss -Hltn sport = :7440 | grep -q .")
        assert guest.run("holdfast get greeting --timeout 2m 2>/dev/null") == "hello"


def run_beside(guest: Guest, steps: Steps) -> None:
    """The other units, installed as their comments say. Both act as the administrator."""
    endpoints = f"HOLDFAST_ENDPOINTS={','.join(HOSTS.values())}"
    with steps.step("holdfast-backup.service stores a backup, and its timer is accepted"):
        override(guest, "holdfast-backup", "test", f"Environment={endpoints}")
        guest.run(f"""
            cp /opt/deploy/backup/holdfast-backup.* {UNITS}; systemctl daemon-reload
            cp certs/admin.crt /etc/holdfast/backup.crt; cp certs/admin.key /etc/holdfast/backup.key
            openssl rand -hex 32 >/etc/holdfast/backup.secret
            chown holdfast /etc/holdfast/backup.*; chmod 600 /etc/holdfast/backup.*
            systemctl start holdfast-backup; systemctl enable --now holdfast-backup.timer
        """)
        assert guest.run("find /var/lib/holdfast-backups -type f")
    with steps.step("holdfast-worker.service becomes ready, and stops cleanly"):
        folder = "/etc/holdfast-worker"
        tls = {"CA": "ca.crt", "CERT": "admin.crt", "KEY": "admin.key"}
        variables = [endpoints, *(f"HOLDFAST_TLS_{name}={folder}/{file}" for name, file in tls.items())]
        guest.write(f"{folder}/environment", "\n".join(variables))
        guest.write(
            f"{folder}/worker.toml", '[destinations.default]\nurl = "sqlite:////var/lib/holdfast-worker/db"'
        )
        guest.run(f"""
            useradd --system holdfast-worker; cd certs; cp {" ".join(tls.values())} {folder}
            chown -R holdfast-worker {folder}; cp /opt/deploy/holdfast-worker.service {UNITS}
            systemctl daemon-reload; systemctl start holdfast-worker
        """)
        ask = r"exec 3<>/dev/tcp/127.0.0.1/7600 && printf 'GET /readyz HTTP/1.0\r\n\r\n' >&3 && head -1 <&3"
        guest.wait_for(f"({ask}) 2>/dev/null | grep -q 200")
        guest.run("systemctl stop holdfast-worker")
        assert show(guest, "holdfast-worker", "Result") == "success"


def main() -> None:
    if os.geteuid():
        raise SystemExit("it needs root, to build the guest")
    steps = Steps("systemd")
    with steps.step("the guest and the program are built"):
        files = make_files()
    with booted(files, steps.folder) as guest:
        guest.set_up(
            "cd /opt/operator; export HOLDFAST_CONFIG=$PWD/contexts.toml PATH=$PATH:/opt/holdfast/bin"
        )
        with steps.step("the guest runs systemd") as seen:
            seen["version"] = guest.run("systemctl --version | head -1")
        install(guest, steps)
        restart(guest, steps)
        run_beside(guest, steps)


if __name__ == "__main__":
    main()
