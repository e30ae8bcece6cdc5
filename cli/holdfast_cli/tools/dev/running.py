"""Runs a dev cluster with its worker, simulated devices, faults and the user's command."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from holdfast._admin.connection import Connection
from holdfast._shared.network.settings import VARIABLES, Tls
from holdfast.errors import HoldfastError

from holdfast_cli.commands import CommandError, Options, note
from holdfast_cli.tools.dev import layout as dev_layout
from holdfast_cli.tools.dev import mosquitto, namespaces, ready_port, signals, supervisor, upgrade, welcome
from holdfast_cli.tools.dev import security as dev_security
from holdfast_cli.tools.dev import worker as dev_worker
from holdfast_cli.tools.fleet import fleet, simulate

if TYPE_CHECKING:
    from holdfast.v1.placement_pb2 import CreateNamespaceRequest

    from holdfast_cli.tools.dev.chaos import Chaos
    from holdfast_cli.tools.dev.program import Program

BROKER_FOLDER: Final = "mosquitto"
TIMEOUT_S: Final = 15.0


@dataclass
class Run:
    """One run of a dev cluster whose files have been written.

    Attributes:
        is_throwaway: Whether the folder is removed afterwards.
        devices: The number of devices to simulate.
        program: The command whose exit stops the cluster, or None to run until a signal arrives.
        namespace_requests: The namespaces to create before anything else uses the cluster.
        probe_port: The value of --ready-port.
        ending_signal: The signal that stopped the cluster, or 0 if none did.
    """

    folder: Path
    shape: dev_layout.Shape
    is_throwaway: bool
    is_json: bool
    devices: int | None
    broker: mosquitto.Mosquitto | None
    chaos: Chaos | None
    program: Program | None
    namespace_requests: list[CreateNamespaceRequest]
    probe_port: int | None
    ending_signal: int = 0

    async def run_until_stopped(self) -> None:
        """Runs the cluster until all its processes have exited.

        Raises CommandError or HoldfastError on failure.
        """
        processes = supervisor.Supervisor(self.folder, self.shape, note, is_throwaway=self.is_throwaway)
        with signals.handled_by(lambda number: self._handle_signal(number, processes)):
            await processes.run(lambda: self._beside(processes))

    def _handle_signal(self, number: int, processes: supervisor.Supervisor) -> None:
        if self.program and self.program.is_running:
            self.program.pass_on(number)
        else:
            self.ending_signal = number
            processes.stop()

    async def _beside(self, processes: supervisor.Supervisor) -> None:
        # These come first, because a failure after `_secrets` would lose the administrator's token.
        await upgrade.finalize(self.folder, self.shape)
        await namespaces.create_missing(self.folder, self.shape, self.namespace_requests)
        secrets = await self._secrets()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(dev_worker.tell_folder(self.folder, self.shape))
            tasks.create_task(self._run_worker(processes))
            await asyncio.sleep(0)  # so that `tell_folder` listens before the welcome is printed
            if self.is_json:
                welcome.print_json(self.shape, secrets)
            elif not self.program:
                welcome.print_text(self.folder, self.shape, secrets)
            if await self._prepare_fleet():
                tasks.create_task(self._run_fleet())
            token = await self._token(secrets.get("token"))
            if self.probe_port:
                tasks.create_task(ready_port.serve(self.shape.listen, self.probe_port, processes))
            if self.chaos:
                tasks.create_task(self._run_chaos(self.chaos, processes, token))
            if self.program:
                await self.program.run(self._environment(token))
                processes.stop()

    # ---- credentials ----

    @property
    def _ca(self) -> Path:
        return dev_layout.certs_home(self.folder) / "ca.crt"

    async def _secrets(self) -> dict[str, str | None]:
        if not self.shape.secure:
            return {}
        return {
            "tls_ca": str(self._ca),
            "token": await dev_security.enable_permissions(self.folder, self.shape),
        }

    async def _token(self, first: str | None) -> str:
        """Returns an API token for fault injection and the user's command, or "" if none is needed.

        `first` is the administrator's initial token, which only the first start has.
        """
        if self.shape.secure and (self.chaos or self.program):
            return first or await dev_security.new_token(self.folder, self.shape, "a run of holdfast dev")
        return ""

    def _environment(self, token: str) -> dict[str, str]:
        credentials = {VARIABLES["ca"]: str(self._ca), "HOLDFAST_TOKEN": token} if token else {}
        return {**supervisor.own_environment(), "HOLDFAST_ENDPOINTS": self.shape.endpoints, **credentials}

    # ---- the parts ----

    async def _run_worker(self, processes: supervisor.Supervisor) -> None:
        await dev_worker.until_a_job_exists(self.folder, self.shape)
        log = self.folder / dev_worker.LOG_FILE
        note(f"starting a worker: destinations in {self.folder / dev_worker.CONFIG_FILE}, log {log}")
        await processes.keep_worker(dev_worker.arguments(self.folder, self.shape), log)

    async def _run_chaos(self, chaos: Chaos, processes: supervisor.Supervisor, token: str) -> None:
        tls = self.shape.secure and Tls(self._ca)
        async with Connection.to(self.shape.endpoints, TIMEOUT_S, tls, token) as admin:
            await chaos.run(processes, admin)

    async def _prepare_fleet(self) -> bool:
        """Creates the fleet's namespace and the MQTT bridge job, which the user's command may need.

        Returns whether the simulated devices should start.
        """
        namespace = simulate.NAMESPACE
        try:
            if self.broker or self.devices:
                await simulate.create_namespace(self._options(), namespace)
            if self.broker:
                await dev_worker.start_bridge(self.folder, self.shape, namespace, self.broker.url)
                note(f"the devices of the namespace {namespace} can connect to {self.broker.url}")
            elif (self.folder / BROKER_FOLDER).exists() and not self.shape.secure:
                await dev_worker.pause_bridge(self.shape, namespace)
        except (HoldfastError, CommandError) as error:
            note(f"the cluster continues without the fleet: {error}")
            return False
        return bool(self.devices)

    async def _run_fleet(self) -> None:
        address = (mosquitto.HOST, self.broker.port) if self.broker else None
        devices = self.devices or 0
        rate = min(devices / simulate.DEMO_SYNC_S, simulate.DEMO_RATE_MAX)
        plan = fleet.Plan(devices=devices, rate=rate, bad=simulate.BAD)
        try:
            await simulate.simulate(self._options(), simulate.NAMESPACE, plan, None, address, is_quiet=True)
        except (HoldfastError, CommandError) as error:
            note(f"the cluster continues without the fleet: {error}")

    def _options(self) -> Options:
        options = Options()
        options.given = {"endpoints": self.shape.endpoints, "timeout_s": TIMEOUT_S}
        return options
