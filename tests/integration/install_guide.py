"""Runs the commands of the install guide, and replaces a lost disk under load. Needs root.

    python -m tests.integration.install_guide [FOLDER]

FOLDER has the wheel of Holdfast, and those of its dependencies and of pip. With it, the guide's commands
install the package too, by pipx and pip, nodes run as the unit's user, and a fourth host is added. Without
it, the hosts use this environment.

Everything happens in new namespaces for the network, mounts and processes, so the machine stays as it is.
Each host has its own /etc, /opt and /var/lib. Scripts take the place of scp and systemctl.
"""

# ruff: noqa: T201 - it is a program

from __future__ import annotations

import asyncio
import itertools
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import holdfast

from tests.integration.process_cluster import ROOT, eventually

HOSTS = {f"cache-{number}": f"10.77.0.{number}" for number in (1, 2, 3, 4)}
UNIT_SETTINGS = "/etc/systemd/system/holdfast.service.d"
SCP = """#!/bin/bash
host=${{@: -1}}; host=${{host#root@}}
exec cp -p "${{@:1:$#-1}}" {folder}/${{host%:}}/
"""
# As the unit says: StateDirectory, User, UMask and ExecStart.
SYSTEMCTL = """#!/bin/bash
pid=$(cat /opt/service.pid 2>/dev/null) && kill -0 $pid 2>/dev/null || pid=
case "$*" in
  daemon-reload | show*) exit 0 ;;
  'enable --now holdfast') [ -z "$pid" ] || exit 0 ;;
  'restart holdfast') [ -z "$pid" ] || {{ kill $pid; tail --pid $pid -s 0.05 -f /dev/null; }} ;;
  *) echo "not imitated: systemctl $*" >&2; exit 1 ;;
esac
chown holdfast: /var/lib/holdfast; chmod 700 /var/lib/holdfast; umask 077; log=$PWD/log; cd /
setsid {as_user} $(sed -n 's/^ExecStart=//p' /etc/systemd/system/holdfast.service) >>$log 2>&1 </dev/null &
echo $! > /opt/service.pid
"""
PYTHON = Path(sys.base_prefix).resolve()
"""It may lie in /opt, and must stay visible there."""
HOST = f"""
cp -a /etc etc; mount --bind etc /etc
mkdir python; mount --bind {PYTHON} python
for folder in /opt /var/lib /var/log; do mount -t tmpfs -o mode=755 none $folder; done
mkdir -p {PYTHON}; mount --move python {PYTHON}
ip link set lo up; echo ready; exec sleep infinity
"""


def blocks(page: str, heading: str) -> list[tuple[str, list[str]]]:
    """The blocks of a section: where their first line says that they run, and their commands."""
    text = (ROOT / "docs/operations" / page).read_text().partition(f"\n## {heading}\n")[2].split("\n## ")[0]
    found = re.findall(r"(?s)```console\n# on ([^,\n]+)[^\n]*\n(.*?)```", text)
    assert len(found) == text.count("```") // 2 > 0, f"each block of {heading} must say where it runs"
    return [(where, [line.removeprefix("$ ") for line in lines.splitlines()]) for where, lines in found]


class Machines:
    """The operator's machine, which is this namespace, and the hosts."""

    def __init__(self, folder: Path, wheels: Path | None) -> None:
        self.folder, self.wheels = folder, wheels
        self.holders: dict[str, int] = {}
        programs = folder / "bin"
        programs.mkdir()
        as_user = "setpriv --reuid holdfast --regid holdfast --clear-groups" if wheels else ""
        for name, text in (("scp", SCP), ("systemctl", SYSTEMCTL)):
            (programs / name).write_text(text.format(folder=folder, as_user=as_user))
            (programs / name).chmod(0o755)
        pipx = Path(shutil.which("pipx") or "pipx").parent if wheels else Path(sys.executable).parent
        self.environment = {
            "PATH": f"{programs}:{folder}/.local/bin:{pipx}:{PYTHON}/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "HOME": str(folder),
            "PIP_NO_INDEX": "1",
            "PIP_FIND_LINKS": str(wheels),
        }
        if wheels:
            shutil.copy(next(wheels.glob("holdfast_cache-*.whl")), folder)
        else:
            (folder / "holdfast_cache-0.whl").touch()
        names = "".join(f"{address} {name}\n" for name, address in HOSTS.items())
        (folder / "hosts").write_text(f"127.0.0.1 localhost\n{names}")
        self.run("mount --bind hosts /etc/hosts; ip link set lo up; ip link add switch up type bridge")
        self.run("ip address add 10.77.0.100/24 dev switch")

    def add_host(self, name: str) -> None:
        (self.folder / name).mkdir()
        command = ["unshare", "--net", "--mount", "sh", "-ec", HOST]
        holder = subprocess.Popen(command, cwd=self.folder / name, stdout=subprocess.PIPE, text=True)
        assert holder.stdout.readline() == "ready\n"
        self.holders[name] = holder.pid
        self.run(f"ip link add {name} up master switch type veth peer name eth0 netns {holder.pid}")
        self.run(f"ip address add {HOSTS[name]}/24 dev eth0; ip link set eth0 up", name)

    def run(self, line: str, host: str = "") -> str:
        """Returns its standard output."""
        enter = ["nsenter", "--net", "--mount", "--target", str(self.holders[host])] if host else []
        command = [*enter, "bash", "-ec", f"cd {self.folder / host}; {line}"]
        ended = subprocess.run(command, env=self.environment, stdout=subprocess.PIPE, text=True, check=False)
        assert not ended.returncode, f"{host}$ {line}: exit code {ended.returncode}\n{ended.stdout}"
        return ended.stdout

    def follow(self, section: list[tuple[str, list[str]]], each: list[str]) -> int:
        """Returns the number of actions: one for each command on each machine."""
        actions = 0
        for where, lines in section:
            hosts = {"your machine": [""], "each host": each}.get(where, [where])
            for host, line in itertools.product(hosts, lines):
                print(f"{host}$ {line}", file=sys.stderr)
                print(self.run(self._adapted(line), host)[-1000:], end="", file=sys.stderr)
                actions += 1
        return actions

    def _adapted(self, line: str) -> str:
        if self.wheels is None and re.search(r"pipx? install", line):
            return "true"
        if self.wheels is None and "-m venv" in line:
            return f"ln -s {sys.prefix} {line.rpartition(' ')[2]}"
        version = next(self.folder.glob("holdfast_cache-*.whl")).stem.split("-")[1]
        return line.replace("VERSION", version).replace("/dev/NEW", "-t tmpfs none")

    def json(self, line: str, host: str = ""):
        return json.loads(self.run(f"{line} -o json", host))

    def lose_disk(self, host: str) -> None:
        """Kills all processes in its network but the one that holds it."""
        own = Path(f"/proc/{self.holders[host]}/ns/net").readlink()
        pids = self.run(f"find /proc/[0-9]*/ns/net -lname '*{str(own)[5:-1]}*' 2>/dev/null | cut -d/ -f3")
        others = set(pids.split()) - {str(self.holders[host])}
        self.run(f"kill -9 {' '.join(others)}; rm -r /opt/service.pid /var/lib/holdfast/*", host)


async def under_load(folder: Path, work: Callable[[], int]) -> tuple[int, int]:
    """The application writes and reads during the work. Returns its result and the number of calls."""
    files = holdfast.Tls(*(str(folder / "certs" / name) for name in ("ca.crt", "billing.crt", "billing.key")))
    endpoints = [f"{host}:7400" for host in list(HOSTS)[:3]]
    async with holdfast.connect(endpoints, tls=files, api_token=folder / "billing.token") as client:
        working, written = asyncio.create_task(asyncio.to_thread(work)), 0
        while not working.done():
            await client.put(f"load/{written}", b"kept")
            assert (await client.get(f"load/{written // 2}")).value == b"kept"
            written += 1
            await asyncio.wait([working], timeout=0.01)
        return working.result(), 2 * written


def listens(host: str) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, 7400)) == 0


def play(machines: Machines) -> dict[str, object]:
    """Returns what has happened."""
    three, install = list(HOSTS)[:3], blocks("install.md", "On three hosts")
    for host in three:
        machines.add_host(host)
    seen: dict[str, object] = {"install_actions": machines.follow(install, three)}
    seen["rights"] = machines.json("holdfast auth status")["enabled"]
    seen["second_run_changes"] = [
        any(row["changed"] for row in machines.json(install[0][1][1])),
        machines.json(install[1][1][-1], three[0])["changed"],
        machines.json("holdfast cluster init")["founded"],
    ]
    wrong = "/opt/holdfast/bin/holdfast node install ../cache-2/cache-2.tar 2>&1 || true"
    assert "use the file for this host" in machines.run(wrong, three[0])
    machines.run("chmod 644 /etc/holdfast/node.key", three[0])
    assert machines.json(install[1][1][-1], three[0])["changes"] == ["/etc/holdfast/node.key"]
    machines.run(f"grep -x AssertPathIsMountPoint=/var/lib {UNIT_SETTINGS}/*.conf", three[0])
    before = {node["id"]: node["address"] for node in machines.json("holdfast node list")}

    def replace() -> int:
        machines.lose_disk(three[2])
        return machines.follow(blocks("maintenance.md", "Replace a failed host or disk"), [])

    seen["replace_actions"], seen["calls"] = asyncio.run(under_load(machines.folder, replace))
    after = {node["id"]: node["address"] for node in machines.json("holdfast node list")}
    seen["same_addresses"] = sorted(before.values()) == sorted(after.values())
    seen["hosts_with_new_ids"] = sorted({after[node].partition(":")[0] for node in after.keys() - before})
    seen["nodes"] = len(after)
    if machines.wheels:
        machines.add_host("cache-4")
        seen["add_actions"] = machines.follow([*blocks("install.md", "Add a host"), install[1]], ["cache-4"])
        eventually(lambda: listens("cache-4"), "the fourth host serves")
        assert "cache-4:7400" in machines.run("holdfast node list")
    return seen


def main() -> None:
    """Prints the result as JSON. The first process of a PID namespace takes all others with it."""
    if os.getpid() != 1:
        isolated = ["unshare", "--net", "--mount-proc", "--pid", "--kill-child"]
        os.execvp(isolated[0], [*isolated, sys.executable, "-m", __spec__.name, *sys.argv[1:]])
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        try:
            print(json.dumps(play(Machines(Path(folder), Path(sys.argv[1]) if sys.argv[1:] else None))))
        except BaseException:
            for log in sorted(Path(folder).glob("*/log")):
                print(f"---- {log}\n{log.read_text()[-5000:]}", file=sys.stderr)
            raise


if __name__ == "__main__":
    main()
