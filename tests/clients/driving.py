"""Installs the clients, starts their drivers, and speaks the protocol of README.md with them."""

from __future__ import annotations

import importlib
import itertools
import json
import os
import shutil
import signal
import subprocess
import threading
from collections import defaultdict
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

import pytest

from tests.clients.languages import Installed
from tests.integration.example_programs import ROOT

PACKAGES = ("go", "node", "java")
NAMES = ("python", *PACKAGES, "rust", "curl")
SERVICE_CONFIG = (ROOT / "proto/holdfast/v1/service_config.json").read_text()
PATIENT_MS = 60_000
ANSWER_S = 150


def chosen(*names: str) -> list[str]:
    """Those that the variable CLIENTS permits."""
    wanted = os.environ.get("CLIENTS")
    if wanted and not set(wanted.split(",")) <= set(NAMES):
        raise ValueError(f"CLIENTS is {wanted!r}: choose among {','.join(NAMES)}")
    return [name for name in names if not wanted or name in wanted.split(",")]


def language(name: str):
    return importlib.import_module(f"tests.clients.languages.{name}")


def install(name: str, home: Path) -> Installed:
    (home / name).mkdir()
    return language(name).install(home / name)


def plant(name: str, installed: Installed, home: Path) -> list[str]:
    (home / f"planted-{name}").mkdir()
    return language(name).plant(installed, home / f"planted-{name}")


def build_service(name: str, installed: Installed, home: Path) -> list[str]:
    copy = shutil.copytree(ROOT / "examples/shared_cache" / name, home / f"service-{name}")
    return language(name).build_service(installed, copy)


def commands(installed, names):
    """Of the drivers that this machine can run. The other tests report those that it cannot."""
    found = {}
    for name in names:
        with suppress(pytest.skip.Exception):
            found[name] = installed(name).driver
    return found


def environment(endpoints: str, **variables: str) -> dict[str, str]:
    """Without the cluster and the proxies of whoever runs the tests."""
    kept = {
        k: v
        for k, v in os.environ.items()
        if not k.startswith("HOLDFAST_") and not k.lower().endswith("_proxy")
    }
    return kept | {"HOLDFAST_ENDPOINTS": endpoints} | variables


class Failed(Exception):
    """A client has reported an error."""

    def __init__(self, reason="", outcome="", message="", trace="") -> None:
        super().__init__(f"{reason} {outcome}: {message}")
        self.reason, self.outcome, self.trace = reason, outcome, trace


def refusal(call, *words, **fields):
    with pytest.raises(Failed) as caught:
        call(*words, **fields)
    assert caught.value.outcome == "REFUSED", caught.value
    return caught.value.reason


@contextmanager
def frozen(cluster):
    cluster.nodes[1].signal(signal.SIGSTOP)
    try:
        yield
    finally:
        cluster.nodes[1].signal(signal.SIGCONT)


class Driver:
    """A running driver. It is killed at the end of its `with` block. `log` takes its standard error."""

    def __init__(self, command: list[str], endpoints: str, log: IO | None = None, **variables: str) -> None:
        given = environment(endpoints, **variables)
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, env=given
        )
        self._ids = itertools.count(1)
        self._waiting: dict[int, Future] = {}
        self._events: dict[int, list[dict]] = defaultdict(list)
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        try:
            for line in map(json.loads, self._process.stdout):
                if "event" in line:
                    self._events[line["id"]].append(line["event"])
                elif "error" in line:
                    self._waiting.pop(line["id"]).set_exception(Failed(**line["error"]))
                else:
                    self._waiting.pop(line["id"]).set_result(line.get("ok"))
        finally:
            for answer in list(self._waiting.values()):
                answer.set_exception(EOFError(f"{self._process.args} has ended"))

    def send(self, **request) -> Future:
        """The future of a watch has its `events`."""
        number, answer = next(self._ids), Future()
        answer.set_running_or_notify_cancel()
        answer.events = self._events[number]
        self._waiting[number] = answer
        self._process.stdin.write(json.dumps({"id": number, **request}).encode() + b"\n")
        self._process.stdin.flush()
        return answer

    def connect(self, timeout_ms: int | None = PATIENT_MS, **settings) -> Client:
        client = Client(self, f"c{next(self._ids)}")
        client("connect", **settings, **({} if timeout_ms is None else {"timeout_ms": timeout_ms}))
        return client

    def connect_bare(self, endpoints: str) -> Client:
        client = Client(self, f"c{next(self._ids)}")
        client("connect_bare", endpoints=endpoints, service_config=SERVICE_CONFIG)
        return client

    def signal(self, number: int) -> None:
        self._process.send_signal(number)

    def __enter__(self):
        return self

    def __exit__(self, *_) -> None:
        self._process.kill()
        self._reader.join()
        with suppress(BrokenPipeError), self._process:
            pass


class Client:
    """A client in a driver. Calling it waits for the answer, or raises Failed."""

    def __init__(self, driver: Driver, name: str) -> None:
        self._driver, self._name = driver, name

    def send(self, op: str, **fields) -> Future:
        return self._driver.send(client=self._name, op=op, **fields)

    def __repr__(self) -> str:
        return f"the client in {self._driver._process.args[-1]}"

    def __call__(self, op: str, **fields):
        return self.send(op, **fields).result(ANSWER_S)
