"""One call, as it is made through each entrance of a cluster, for the table of dangers.py."""

from __future__ import annotations

import importlib
import shlex
import sqlite3
from collections.abc import Callable
from contextlib import closing
from typing import Any, NamedTuple

import grpc
import holdfast
from click.testing import CliRunner
from google.protobuf.message_factory import GetMessageClass
from holdfast_cli.app import root
from holdfast_cli.commands import EXIT_UNKNOWN

from tests.clients.driving import Failed
from tests.integration.http_channel import HttpChannel

STUBS = ("grpc", "http")
TIMEOUT_S = 30


class Call(NamedTuple):
    """The forms of a call.

    Attributes:
        stub: SERVICE/METHOD and the fields of its request, for gRPC and for JSON over HTTP.
        sdk: Makes the call with the Python SDK.
        command: The words after `holdfast`.
        package: An `op` of the drivers, and its fields.
    """

    stub: tuple[str, dict[str, Any]] = ("", {})
    sdk: Callable[[], object] | None = None
    command: str = ""
    package: tuple[str, dict[str, Any]] | None = None


class Refused(Exception):
    """The call has failed. Its text is what the user sees."""


class Site:
    """A cluster, and the namespace of one test in it. `answer` is that of the last call that `make` made."""

    def __init__(self, cluster, channel, admin, database, name, folder, stack):
        self.cluster, self.admin, self.name, self.folder = cluster, admin, name, folder
        self.at_end, self._channel, self._database = stack, channel, database
        self.answer = None

    def create(self, *words):
        """Creates the namespace, and returns a client of it."""
        self.run(f"namespace create {self.name} {' '.join(words)}")
        client = holdfast.connect_blocking(self.cluster.endpoints, namespace=self.name, timeout_s=TIMEOUT_S)
        return self.at_end.enter_context(client)

    def sql(self, statement):
        """Runs a statement in the worker's database, and returns its rows."""
        with closing(sqlite3.connect(self._database, timeout=TIMEOUT_S)) as connection, connection:
            return connection.execute(statement).fetchall()

    def key(self, key):
        return {"namespace": self.name, "key": key}

    def ask(self, method, channel=None, **fields):
        """Calls a method as a generated stub does."""
        service, name = method.split("/")
        module = importlib.import_module(f"holdfast.v1.{service.lower()}_pb2")
        described = module.DESCRIPTOR.services_by_name[service].methods_by_name[name]
        request, response = GetMessageClass(described.input_type), GetMessageClass(described.output_type)
        path = f"/holdfast.v1.{method}"
        call = (channel or self._channel).unary_unary(path, request.SerializeToString, response.FromString)
        return call(request(**fields), timeout=TIMEOUT_S)

    def run(self, line):
        """Runs a command in this process."""
        words = ["--timeout", f"{TIMEOUT_S}s", *shlex.split(line)]
        environment = {"HOLDFAST_ENDPOINTS": self.cluster.endpoints}
        done = CliRunner().invoke(root, words, env=environment, catch_exceptions=False)
        assert done.exit_code != EXIT_UNKNOWN, done.output
        if done.exit_code:
            raise Refused(done.stderr)
        return done.stdout

    def make(self, call, entrance, driver=None):
        """Makes the call through an entrance, or raises Refused. A package needs its driver."""
        try:
            self.answer = self._make(call, entrance, driver)
        except grpc.RpcError as failure:
            raise Refused(failure.details()) from None
        except (holdfast.HoldfastError, Failed) as failure:
            if "REFUSED" not in repr(failure.outcome):
                raise
            raise Refused(str(failure)) from None

    def _make(self, call, entrance, driver):
        method, fields = call.stub
        if entrance == "grpc":
            return self.ask(method, **fields)
        if entrance == "http":
            with HttpChannel(self.cluster.address(2)) as channel:
                return self.ask(method, channel, **fields)
        if entrance == "sdk":
            return call.sdk()
        if entrance == "command":
            return self.run(call.command)
        client = driver.connect(namespace=self.name)
        self.at_end.callback(client, "close")
        return client(call.package[0], **call.package[1])
