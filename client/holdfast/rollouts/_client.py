"""`client.rollouts`: checks the types of arguments, and calls holdfast.v1.Rollouts."""

from __future__ import annotations

import asyncio
import builtins
import re
from collections.abc import AsyncIterator, Iterable, Mapping
from datetime import timedelta
from numbers import Integral
from typing import Any, Final

from holdfast._blocking.adapters import Adapter, blocking, iterating
from holdfast._session import unary
from holdfast._session.binding import Binding
from holdfast._session.session import Session
from holdfast._shared import system
from holdfast._shared.documents import patches
from holdfast._shared.documents.selection import selection_of, texts_of
from holdfast._shared.protocol.argument_types import flag, invalid, real, text
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast._shared.retry import is_transient
from holdfast._shared.rollouts import Outcome
from holdfast._shared.text import seconds_text
from holdfast.errors import HoldfastError, Reason, error
from holdfast.rollouts._results import Rollout, RolloutDevice, rollout_of
from holdfast.v1 import rollouts_pb2 as pb
from holdfast.v1.devices_pb2 import DeviceSelection

START_S: Final = 600.0
"""The default timeout of `start`, which is the longest that any call may take."""
POLL_S: Final = 0.25
DURATION_S_MAX: Final = 30 * 86_400
_PERCENT: Final = re.compile(r"([0-9]*\.?[0-9]+) ?%")
_COUNT: Final = re.compile(r"[0-9]{1,15}")
_Change = pb.RolloutsChangeRequest

Duration = float | timedelta


class Rollouts:
    """Changes the settings of many devices in stages. Available as `client.rollouts`.

    ```python
    await client.rollouts.start("slower", {"interval_s": 60}, prefix="sensor-", canary="5%")
    rollout = await client.rollouts.wait("slower")
    print(rollout.state, rollout.verdicts)
    ```

    Rollouts need the `admin` permission and a running worker. The methods raise the same errors as `Client`,
    and `InvalidError` for an unknown rollout name.
    """

    def __init__(self, client: Any) -> None:
        self._client = client

    async def start(
        self,
        name: str,
        desired: Mapping[str, Any],
        *,
        prefix: str = "",
        labels: Mapping[str, str] | None = None,
        where: str | Iterable[str] = (),
        differs: bool = False,
        silent_for: Duration = 0,
        devices: Iterable[str] | None = None,
        all_devices: bool = False,
        canary: int | str | None = None,
        growth: float | None = None,
        rate: float | None = None,
        soak: Duration | None = None,
        deadline: Duration | None = None,
        max_failures: str | None = None,
        heard_again: bool = False,
        standing: bool = False,
        dry_run: bool = False,
        timeout_s: float | None = None,
    ) -> Rollout:
        """Checks the selected devices, starts a rollout, and returns it without waiting for it to end.

        Give either a selection or `all_devices`. Durations are seconds or `timedelta` objects.

        Args:
            name: The rollout's name, which follows the same rules as a namespace name.
            desired: A patch for the desired settings, as in `Devices.update`.
            prefix: Select devices whose names have this prefix.
            labels: Select devices that have all these labels.
            where: Select devices that meet these conditions, such as `"reported/firmware < 1.2"`.
            differs: Select devices that are not in sync with their desired settings.
            silent_for: Select devices that have not been heard from for this long.
            devices: Select only the devices with these names.
            all_devices: Select every device of the namespace.
            canary: The size of the first stage, as a number of devices or a percentage. Defaults to "1%".
            growth: The factor by which each stage grows. Defaults to 5.
            rate: How many devices are updated per second. Defaults to 1000.
            soak: How long a device must stay up after reporting the values to count as good. Defaults to 60.
            deadline: How long a device has to report the values or recover from a crash. Defaults to 300.
            max_failures: Abort if more than this percentage of the devices are bad. Defaults to "10%".
            heard_again: Require each device to sync or report again after the soak time.
            standing: Keep the values as the group's defaults, including for devices that join it later.
            dry_run: Only check and count the devices.
            timeout_s: The timeout for this call, which examines all devices, at most 600 seconds. By default
                it has the client's timeout to reach the cluster, and then 600 seconds.

        Raises:
            InvalidError: No device is selected, one would violate the schema, or another rollout overlaps.
        """
        chosen = selection_of(prefix, labels=labels, where=where, differs=differs, silent_for=silent_for)
        plan = pb.RolloutPlan(
            desired=patches.dumps(patches.checked(desired, "desired")),
            selection=_unless_empty(chosen, all_devices),
            devices=_names(devices),
            growth=None if growth is None else real(growth, "growth"),
            rate=None if rate is None else real(rate, "rate"),
            soak_ms=_ms(soak, "soak", 0),
            deadline_ms=_ms(deadline, "deadline", 0.001),
            max_failures_percent=None if max_failures is None else _percent(max_failures, "max_failures"),
            heard_again=flag(heard_again, "heard_again"),
            standing=flag(standing, "standing"),
            **_canary(canary),
        )
        request = pb.RolloutsStartRequest(name=text(name, "name"), plan=plan, all_devices=all_devices)
        return await self._start(request, timeout_s, dry_run=flag(dry_run, "dry_run"))

    async def _start(
        self, request: pb.RolloutsStartRequest, timeout_s: float | None, *, dry_run: bool
    ) -> Rollout:
        if timeout_s is None:  # without a cluster, Start itself would try for minutes
            await self._call(pb.RolloutsListRequest(), None)
            timeout_s = START_S
        request.request_id, request.dry_run = _random_id(), dry_run
        return rollout_of((await self._call(request, timeout_s)).rollout)

    async def get(self, name: str, *, timeout_s: float | None = None) -> Rollout:
        """Returns the rollout with its state and verdicts."""
        return rollout_of(
            (await self._call(pb.RolloutsGetRequest(name=text(name, "name")), timeout_s)).rollout
        )

    async def list(self, *, timeout_s: float | None = None) -> builtins.list[Rollout]:
        """Returns all rollouts of the namespace, oldest first."""
        return [rollout_of(each) for each in (await self._call(pb.RolloutsListRequest(), timeout_s)).rollouts]

    async def pause(self, name: str, *, timeout_s: float | None = None) -> Rollout:
        """Pauses a rollout, so that it updates no more devices until `resume`, and returns it."""
        return await self._change(name, _Change.ACTION_PAUSE, timeout_s)

    async def resume(self, name: str, *, timeout_s: float | None = None) -> Rollout:
        """Resumes a paused rollout and returns it."""
        return await self._change(name, _Change.ACTION_RESUME, timeout_s)

    async def abort(self, name: str, *, timeout_s: float | None = None) -> Rollout:
        """Aborts a rollout, and withdraws the change from devices that have not fetched it.

        Call `wait` to wait until the abort is complete.
        """
        return await self._change(name, _Change.ACTION_ABORT, timeout_s)

    async def undo(self, name: str, *, timeout_s: float | None = None) -> Rollout:
        """Ends a rollout and starts restoring each device's previous values.

        Fields that were changed in the meantime are kept, and `devices(name, "overridden")` lists those
        devices. The rollout is undone once no device's deadline or soak time is still running. Call `wait`
        and then check `verdicts`, because only the good devices are restored.
        """
        return await self._change(name, _Change.ACTION_UNDO, timeout_s)

    async def wait(self, name: str, *, timeout_s: float = 3600) -> Rollout:
        """Returns the rollout once it is done, aborted, undone or standing, or raises DeadlineError."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + real(timeout_s, "timeout_s")
        while True:
            try:
                if (rollout := await self.get(name)).is_settled:
                    return rollout
                why = f"it is {rollout.state}" + (f": {rollout.problem}" if rollout.problem else "")
            except HoldfastError as exc:
                if not is_transient(exc.reason):
                    raise
                why = str(exc)
            if clock() >= deadline:
                raise error(
                    Reason.DEADLINE, f"rollout {name} has not ended within {seconds_text(timeout_s)}: {why}"
                )
            await asyncio.sleep(POLL_S)

    async def devices(
        self, name: str, outcomes: str | Iterable[str] = (), *, timeout_s: float | None = None
    ) -> AsyncIterator[RolloutDevice]:
        """Iterates over a rollout's devices by scanning the fleet.

        Args:
            name: The rollout's name.
            outcomes: The verdicts, such as "bad", or outcomes to select. By default all devices are returned.
            timeout_s: The timeout for each page. Defaults to the client's timeout.
        """
        wanted, place = texts_of(outcomes, "outcomes") or list(Outcome), b""
        binding = Binding()
        while True:
            request = pb.RolloutsSurveyRequest(name=text(name, "name"), outcomes=wanted, page=place)
            with binding.applied():
                page = await self._call(request, timeout_s)
            for each in page.devices:
                device = RolloutDevice(each.device, each.outcome, each.detail)
                device.verdict = each.verdict
                yield device
            if not (place := page.next):
                return

    async def _change(
        self, name: str, action: pb.RolloutsChangeRequest.Action.ValueType, timeout_s: float | None
    ) -> Rollout:
        request = pb.RolloutsChangeRequest(name=text(name, "name"), action=action)
        return rollout_of((await self._call(request, timeout_s)).rollout)

    async def _call(self, request: Any, timeout_s: float | None) -> Any:
        client = self._client
        client._home.check()
        if not isinstance(client._backend, Session):
            raise invalid("client", "a fake has no worker, so it has no rollouts: use `holdfast dev`")
        request.namespace = client.namespace
        rpc, data = rpc_of(request), request.SerializeToString()
        is_start = isinstance(request, pb.RolloutsStartRequest)
        limit_s = client._timeout(timeout_s)
        answer = await unary.call(
            client._backend,
            rpc.path,
            data,
            limit_s,
            repeated=(lambda _: data) if is_start else None,
            once=isinstance(request, pb.RolloutsChangeRequest),
            waits_s=limit_s if is_start else 0,
        )
        return rpc.response.FromString(answer)


def _unless_empty(chosen: DeviceSelection, all_devices: bool) -> DeviceSelection | None:
    """Leaves out a selection that is empty by mistake. Before finalizing, nodes take it for all devices."""
    return chosen if flag(all_devices, "all_devices") or chosen.ListFields() else None


def _names(devices: Iterable[str] | None) -> list[str]:
    names = [] if devices is None else texts_of(devices, "devices")
    if devices is not None and not names:
        raise invalid("devices", "is empty, so it matches no device. For all devices, leave it out")
    return names


def _ms(given: Duration | None, field: str, lowest_s: float) -> int | None:
    """Validates a duration and converts it to milliseconds. Nodes check it too, but report bounds in ms."""
    if given is None:
        return None
    seconds = given.total_seconds() if isinstance(given, timedelta) else real(given, field)
    if not lowest_s <= seconds <= DURATION_S_MAX:
        raise invalid(field, f"must be from {lowest_s:g} seconds to 30 days, not {seconds:g} seconds")
    return round(1000 * seconds)


def _percent(given: object, field: str, other: str = "") -> float:
    """Parses a percentage. A bare number is rejected, because 0.5 could mean 50% or 0.5%."""
    if given in (0, "0"):
        return 0
    if not isinstance(given, str) or not (matched := _PERCENT.fullmatch(given)):
        raise invalid(field, f'must be a share such as "5%"{other}, not {given!r}')
    return float(matched[1])


def _canary(given: int | str | None) -> dict[str, Any]:
    if given is None:
        return {}
    if isinstance(given, str | Integral) and _COUNT.fullmatch(str(given)):
        return {"canary_devices": int(given)}
    return {"canary_percent": _percent(given, "canary", ", or a number of devices")}


class BlockingRollouts(Adapter[Rollouts]):
    """The blocking form of `Rollouts`, with the same methods."""

    def __init__(self, client: Adapter[Any]) -> None:
        super().__init__(client._thread, client._inner.rollouts, client)

    start = blocking(Rollouts.start)
    get = blocking(Rollouts.get)
    list = blocking(Rollouts.list)
    pause = blocking(Rollouts.pause)
    resume = blocking(Rollouts.resume)
    abort = blocking(Rollouts.abort)
    undo = blocking(Rollouts.undo)
    wait = blocking(Rollouts.wait)
    devices = iterating(Rollouts.devices)


def _random_id() -> str:
    return system.random_bytes(8).hex()
