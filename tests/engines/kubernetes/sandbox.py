"""Runs the commands of a pod as its user, with its own network, its volumes and a read-only root.

An image is this machine's Python with the packages of one commit. Resource limits are not enforced.
"""

from __future__ import annotations

import base64
import itertools
import os
import re
import sys
from pathlib import Path

from tests.engines.kubernetes.control_plane import ADDRESS, BRIDGE, SUBNET, api
from tests.engines.steps import run

_NUMBERS = itertools.count(2)
_SYSTEM = ("/usr", "/bin", "/lib", "/lib64", "/etc/hosts", "/etc/ld.so.cache", sys.base_prefix, sys.prefix)


class Sandbox:
    """image: the environment variables that select the packages."""

    def __init__(self, pod: dict, image: dict[str, str]) -> None:
        number = next(_NUMBERS)
        self.address = f"{SUBNET}.{number}"
        self._name = f"pod{number}"
        self._pod = pod
        (self._container,) = pod["spec"]["containers"]
        self._user = pod["spec"]["securityContext"]["runAsUser"]
        self._scope = f"/namespaces/{pod['metadata']['namespace']}"
        self._volumes: dict[str, Path] = {}
        self.variables = {
            "PATH": os.environ["PATH"],
            "HOME": "/var/lib/holdfast",
            "KUBERNETES_SERVICE_HOST": ADDRESS,
            "KUBERNETES_SERVICE_PORT": "6443",
            **image,
        }
        run("ip", "netns", "add", self._name)
        run("ip", "link", "add", self._name, "type", "veth", "peer", "name", "eth0", "netns", self._name)
        run("ip", "link", "set", self._name, "master", BRIDGE, "up")
        setup = f"address add {self.address}/24 dev eth0\nlink set eth0 up\nlink set lo up\n"
        run("ip", "-n", self._name, "-batch", "-", input=setup)

    def close(self) -> None:
        run("ip", "netns", "delete", self._name)

    def prepare(self) -> None:
        """Fills the volumes and variables. Raises FileNotFoundError while a required object is missing."""
        for volume in self._pod["spec"]["volumes"]:
            self._volumes[volume["name"]] = self._fill(volume)
        for source in self._container.get("envFrom", []):
            self.variables |= self._secret(source["secretRef"]["name"])
        for entry in self._container["env"]:
            if "valueFrom" in entry:
                part, field = entry["valueFrom"]["fieldRef"]["fieldPath"].split(".")
                self.variables[entry["name"]] = self._pod[part][field]
            else:
                self.variables[entry["name"]] = self._expand(entry.get("value", ""))
        if self.variables.get("HOLDFAST_PROCESSES") == "auto":
            self.variables["HOLDFAST_PROCESSES"] = "1"  # what the default memory limit would allow

    def main_command(self) -> list[str]:
        words = [*self._container.get("command", ["holdfast"]), *self._container.get("args", [])]
        return self.wrap([self._expand(word) for word in words])

    def wrap(self, command: list[str]) -> list[str]:
        """The command line that runs a command inside the pod, as the first process of a namespace."""
        words = ["setsid", "nsenter", f"--net=/run/netns/{self._name}"]
        words += ["bwrap", "--unshare-pid", "--as-pid-1", "--proc", "/proc", "--dev", "/dev", "--chdir", "/"]
        for mount in self._container["volumeMounts"]:
            option = "--ro-bind" if mount.get("readOnly") else "--bind"
            words += [
                "--dir",
                mount["mountPath"],
                option,
                str(self._volumes[mount["name"]]),
                mount["mountPath"],
            ]
        for path in (*_SYSTEM, *self.variables["PYTHONPATH"].split(os.pathsep)):
            words += ["--dir", str(Path(path).parent), "--ro-bind-try", path, path]
        identity = [f"--reuid={self._user}", f"--regid={self._user}", "--clear-groups"]
        return [*words, "--remount-ro", "/", "setpriv", *identity, *command]

    def _expand(self, text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda found: self.variables.get(found[1], found[0]), text)

    def _read(self, kind: str, name: str, *, optional: bool = False) -> dict:
        response = api().get(f"{self._scope}/{kind}/{name}")
        if response.is_error and not optional:
            raise FileNotFoundError(f"{kind}/{name}")
        return response.json()

    def _secret(self, name: str, *, optional: bool = False) -> dict[str, str]:
        data = self._read("secrets", name, optional=optional).get("data", {})
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def _files_of(self, volume: dict) -> dict[str, str]:
        if secret := volume.get("secret"):
            return self._secret(secret["secretName"], optional=secret.get("optional", False))
        if source := volume.get("configMap"):
            return self._read("configmaps", source["name"], optional=source.get("optional", False)).get(
                "data", {}
            )
        if "projected" in volume:  # the API server has added it for the service account
            path = f"{self._scope}/serviceaccounts/{self._pod['spec']['serviceAccountName']}/token"
            response = api().post(path, json={"spec": {}})
            if response.is_error:
                raise FileNotFoundError(path)
            return {
                "token": response.json()["status"]["token"],
                **self._read("configmaps", "kube-root-ca.crt")["data"],
            }
        return {}

    def _fill(self, volume: dict) -> Path:
        folder = Path("pods", self._name, volume["name"])
        if claim := volume.get("persistentVolumeClaim"):
            folder = Path(
                "volumes", self._read("persistentvolumeclaims", claim["claimName"])["spec"]["volumeName"]
            )
        folder.mkdir(parents=True, exist_ok=True)
        os.chown(folder, 0, self._user)
        folder.chmod(0o2775)
        for name, text in self._files_of(volume).items():
            if not (folder / name).exists() or (folder / name).read_text() != text:
                temporary = folder / ".new"
                temporary.write_text(text)
                temporary.chmod(0o440)
                temporary.replace(folder / name)
        return folder.absolute()
