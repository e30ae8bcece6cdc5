"""Hosts on one machine: a network namespace for each, a bridge between them, and a firewall on the bridge.

Each host has two addresses. Nodes and clients use the public one, which can be cut off and can change. The
harness observes a node at the other one. Host names are in an /etc/hosts that only the run sees.

Invariants: nothing is changed unless the harness has network and mount namespaces of its own (`isolate`), and
no route leads out of them. No namespace has a name, so the kernel removes each with its last process.
"""

from __future__ import annotations

import fcntl
import itertools
import json
import os
import shutil
import socket
import struct
import subprocess
import sys
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from holdfast_chaos.cluster.links import CLIENTS, Links

ADDRESSING: Final = ("ipv4", "ipv6", "names")
_PROGRAMS: Final = ("ip", "nft", "unshare", "nsenter", "setpriv", "mount")
_UNSHARE: Final = ("unshare", "--net", "--mount", "--propagation", "private", "--")
_OUTSIDE: Final = "HOLDFAST_CHAOS_OUTSIDE"
"""The environment variable in which `isolate` records the namespaces that it left."""
_PUBLIC, _OBSERVED = 0, 1
_HARNESS: Final = 254
_CHAINS: Final = ("forward", "input", "output")
TUN: Final = "/dev/net/tun"
_TUNSETIFF, _IFF_TUN, _IFF_NO_PI = 0x400454CA, 0x0001, 0x1000  # linux/if_tun.h


def obstacle(*, with_tunnels: bool = False) -> str:
    """Returns why this machine cannot create hosts, or an empty string if it can."""
    if missing := [name for name in _PROGRAMS if not shutil.which(name)]:
        return f"hosts need {', '.join(missing)}: install iproute2, nftables and util-linux"
    try:
        _run(*_UNSHARE, "nft", "add table bridge probe")
    except OSError as error:
        return f"hosts need root, and a kernel with namespaces and nftables: {error}"
    if with_tunnels and not os.access(TUN, os.R_OK | os.W_OK):
        return (
            f"the delay between hosts needs {TUN}: load the module tun, or pass the device to the container"
        )
    return ""


def isolate() -> None:
    """Re-executes this program in its own namespaces, unless it is already isolated."""
    if not _is_isolated():
        command = [*_UNSHARE, sys.executable, *sys.orig_argv[1:]]
        os.execvpe(command[0], command, {**os.environ, _OUTSIDE: " ".join(_namespaces())})  # noqa: S606


def launcher(namespace: Path | None) -> tuple[str, ...]:
    """Returns the prefix that runs a command in a network namespace.

    If `namespace` is None, the prefix is empty and the command runs in the harness's namespace.
    """
    return ("nsenter", f"--net={namespace}", "--") if namespace else ()


def unix_socket(namespace: Path) -> socket.socket:
    """Creates a Unix socket that can reach the abstract sockets of a network namespace."""
    return within(namespace, lambda: socket.socket(socket.AF_UNIX))


def within[T](namespace: Path, act: Callable[[], T]) -> T:
    """Calls a function inside a network namespace, which only a short-lived thread enters."""

    def make() -> T:
        with namespace.open("rb") as file:
            os.setns(file)
        return act()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(make).result()


def _namespaces() -> set[str]:
    return {str(Path("/proc/self/ns", kind).readlink()) for kind in ("net", "mnt")}


def _is_isolated() -> bool:
    outside = os.environ.get(_OUTSIDE, "").split()
    return bool(outside) and _namespaces().isdisjoint(outside)


def _run(*command: str, lines: Iterable[str] = ()) -> str:
    text = "".join(f"{line}\n" for line in lines)
    ended = subprocess.run(command, input=text, check=False, capture_output=True, text=True)
    if ended.returncode:
        raise OSError(f"`{' '.join(command)}` failed: {ended.stderr.strip()}")
    return ended.stdout


class HostNetwork:
    """The hosts of a cluster, identified by node number. Methods raise OSError on failure."""

    def __init__(self, folder: Path, numbers: Iterable[int], addressing: str) -> None:
        """Assigns the addresses, but creates nothing until `open` is called.

        `addressing` is one of `ADDRESSING`.
        """
        self.has_names = addressing == "names"
        self._is_ipv6 = addressing == "ipv6"
        self.wildcard = "::" if self._is_ipv6 else "0.0.0.0"  # noqa: S104 - within a host
        self.ips = {number: self._ip(_PUBLIC, number) for number in numbers}
        self.links = FirewallLinks(self._ip(_PUBLIC, _HARNESS))
        self._folder = folder
        self._later_ips = (self._ip(_PUBLIC, last) for last in itertools.cycle(range(100, _HARNESS)))
        self._holders: dict[int, int] = {}
        self._undo = ExitStack()

    def _ip(self, subnet: int, last: int) -> str:
        return f"fd77:{subnet + 1}::{last}" if self._is_ipv6 else f"10.77.{subnet}.{last}"

    def public(self, number: int) -> str:
        """Returns the name or IP address by which nodes and clients know a host."""
        return f"node-{number}.holdfast.test" if self.has_names else self.ips[number]

    def observed(self, number: int) -> str:
        """Returns the IP address at which the harness can always reach a host."""
        return self._ip(_OBSERVED, number)

    def namespace(self, number: int) -> Path:
        """Returns the path of a host's network namespace."""
        return Path(f"/proc/{self._holders[number]}/ns/net")

    def open(self) -> None:
        """Creates the bridge, the hosts and the firewall, and sets up name resolution."""
        if not _is_isolated():
            raise OSError("hosts are made only in namespaces of the harness: use `run --hosts`")
        # Otherwise the bridge takes the lowest address of its ports, which changes as they are added.
        _run("ip", "link", "add", "name", "eth0", "address", "02:00:00:00:00:01", "type", "bridge")
        self._undo.callback(_run, "ip", "link", "delete", "eth0")
        _run("ip", "-batch", "-", lines=self._interface(_HARNESS))
        for number in self.ips:
            self._add_host(number)
        self.links.install()
        self._folder.mkdir()
        files = {"hosts": self._names(), "resolv.conf": "", "nsswitch.conf": "hosts: files\n"}
        for name, text in files.items():
            (self._folder / name).write_text(text)
            if Path("/etc", name).exists():
                _run("mount", "--no-mtab", "--bind", str(self._folder / name), f"/etc/{name}")
                self._undo.callback(_run, "umount", "--no-mtab", "--lazy", f"/etc/{name}")

    def _add_host(self, number: int) -> None:
        """Creates a host's network namespace and connects it to the bridge.

        A `cat` process keeps the namespace alive while its node is down, and exits when the harness closes
        its input.
        """
        command = ("unshare", "--net", "sh", "-c", "echo && exec cat")
        holder = self._undo.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
        )
        if holder.stdout is None or not holder.stdout.readline():
            raise OSError(f"host {number} got no namespace")
        self._holders[number] = holder.pid
        cable = f"link add name host{number} up master eth0 type veth peer name eth0 netns {holder.pid}"
        _run("ip", *cable.split())
        self._undo.callback(_run, "ip", "link", "delete", f"host{number}")
        _run(*launcher(self.namespace(number)), "ip", "-batch", "-", lines=self._interface(number))

    def _interface(self, last: int) -> list[str]:
        addresses = [self._address("add", self._ip(subnet, last)) for subnet in (_PUBLIC, _OBSERVED)]
        return ["link set lo up", "link set eth0 up", *addresses]

    def _address(self, verb: str, ip: str) -> str:
        return f"address {verb} dev eth0 {ip}/{'64 nodad' if self._is_ipv6 else '24'}"

    def _names(self) -> str:
        named = (f"{ip:<15} {self.public(number)}\n" for number, ip in self.ips.items() if self.has_names)
        return "127.0.0.1 localhost\n" + "".join(named)

    def move(self, number: int) -> None:
        """Gives a host another public IP address. Packets to the old one get no answer."""
        old, new = self.ips[number], next(ip for ip in self._later_ips if ip not in self.ips.values())
        changes = [self._address("delete", old), self._address("add", new)]
        _run(*launcher(self.namespace(number)), "ip", "-batch", "-", lines=changes)
        self.ips[number] = new
        with (self._folder / "hosts").open("r+") as file:  # same length, so readers never see it empty
            file.write(self._names())

    def tunnel(self, number: int, other: int) -> int:
        """Sends a host's packets for another host to a TUN device; returns its descriptor. Only for IPv4."""
        namespace = self.namespace(number)
        device = within(namespace, lambda: os.open(TUN, os.O_RDWR))
        self._undo.callback(os.close, device)
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"far0", _IFF_TUN | _IFF_NO_PI))
        route = f"route add {self.ips[other]}/32 dev far0 src {self.ips[number]}"
        _run(*launcher(namespace), "ip", "-batch", "-", lines=["link set far0 txqueuelen 5000 up", route])
        return device

    def close(self) -> None:
        """Removes everything that `open` created, even if it failed halfway."""
        self._undo.close()


class FirewallLinks(Links):
    """Links that implement a cut by dropping TCP packets on the bridge. They do not support delays."""

    def __init__(self, clients_ip: str) -> None:
        super().__init__()
        self._clients_ip = clients_ip

    def install(self) -> None:
        """Creates the firewall's table, counter and chains."""
        chains = (f"add chain bridge cuts {c} {{ type filter hook {c} priority 0; }}" for c in _CHAINS)
        _run("nft", "-f", "-", lines=["add table bridge cuts", "add counter bridge cuts lost", *chains])
        self._changed()

    def _changed(self) -> None:
        cuts = (self._packets(link.source, link.target) for link in self if link.is_cut)
        rules = (f"add rule bridge cuts {cut} meta l4proto tcp counter name lost drop" for cut in cuts)
        _run("nft", "-f", "-", lines=["flush table bridge cuts", *rules])

    def _packets(self, source: int, target: int) -> str:
        family = "ip6" if ":" in self._clients_ip else "ip"
        if source == CLIENTS:
            return f"output oifname host{target} {family} saddr {self._clients_ip}"
        if target == CLIENTS:
            return f"input iifname host{source} {family} daddr {self._clients_ip}"
        return f"forward iifname host{source} oifname host{target}"

    @property
    def held(self) -> int:
        """Bytes of dropped packets, which TCP has to send again."""
        listed = json.loads(_run("nft", "--json", "list counter bridge cuts lost"))
        return int(listed["nftables"][-1]["counter"]["bytes"])
