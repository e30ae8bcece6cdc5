"""`client.rollouts`: checks the types of arguments, and calls holdfast.v1.Rollouts."""

from __future__ import annotations

import asyncio
import builtins
from collections.abc import AsyncIterator, Iterable, Mapping
from typing import Any, Final

from holdfast._blocking.adapters import Adapter, blocking, iterating
from holdfast._session.binding import Binding
from holdfast._shared.documents import patches
from holdfast._shared.documents.selection import selection_of, texts_of
from holdfast._shared.protocol.argument_types import flag, invalid, real, text
from holdfast._shared.retry import is_transient
from holdfast._shared.rollouts import VERDICTS, failure_text
from holdfast._shared.text import seconds_text
from holdfast.errors import HoldfastError, Reason, RolloutFailedError, error
from holdfast.rollouts import _calls
from holdfast.rollouts._plans import Duration, priority_of, stages_of
from holdfast.rollouts._results import Rollout, RolloutDevice, device_of, rollout_of
from holdfast.v1 import rollouts_pb2 as pb
from holdfast.v1.devices_pb2 import DeviceSelection

POLL_S: Final = 0.25
_Change = pb.RolloutsChangeRequest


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
        self, name: str, desired: Mapping[str, Any], *,
        prefix: str = "", labels: Mapping[str, str] | None = None, where: str | Iterable[str] = (),
        differs: bool = False, silent_for: Duration = 0, default_problems: bool = False,
        devices: Iterable[str] | None = None, all_devices: bool = False,
        canary: int | str | None = None, growth: float | None = None, rate: float | None = None,
        soak: Duration | None = None, deadline: Duration | None = None, max_failures: str | None = None,
        heard_again: bool = False, mute_firmware: bool = False,
        standing: bool = False, group: str = "", priority: int | None = None,
        dry_run: bool = False, timeout_s: float | None = None,
    ) -> Rollout:  # fmt: skip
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
            default_problems: Select devices that have a `Default` with a `problem`.
            devices: Select only the devices with these names.
            all_devices: Select every device of the namespace.
            canary: The size of the first stage, as a number of devices or a percentage. Defaults to "1%".
            growth: The factor by which each stage grows. Defaults to 5.
            rate: How many devices are updated per second. Defaults to 1000.
            soak: How long a device must run the values. It is good if heard after that. Defaults to 60.
            deadline: How long a device has to report the values or recover from a crash. Defaults to 300.
            max_failures: Abort if more than this percentage of the devices are bad, and wait while more
                are bad or silent. Defaults to "10%".
            heard_again: A device is bad unless it syncs or reports within the deadline after the soak time.
            mute_firmware: The firmware never speaks unasked, so a silent device is good, even if it has died.
            standing: Change the defaults of the group with this prefix and these labels, or create that
                group. None in `desired` then removes a default. With a canary of "100%", the values count
                at once.
            group: With `standing`, the group's name. Defaults to that of the group with this selection, or
                else to `name`.
            priority: With `standing`, the group's priority. Defaults to its present one, or 0. Changing it
                needs a canary of "100%".
            dry_run: Only check and count the devices.
            timeout_s: The timeout for this call, which examines all devices, at most 600 seconds. By default
                it has the client's timeout to reach the cluster, and then 600 seconds.

        Raises:
            InvalidError: No device is selected, one would violate the schema, or another rollout overlaps.
        """
        chosen = selection_of(
            prefix, labels=labels, where=where, differs=differs, silent_for=silent_for,
            default_problems=default_problems,
        )  # fmt: skip
        plan = pb.RolloutPlan(
            desired=patches.dumps(patches.checked(desired, "desired")),
            selection=_unless_empty(chosen, all_devices),
            devices=_names(devices),
            standing=flag(standing, "standing"),
            group=text(group, "group"),
            priority=None if priority is None else priority_of(priority),
        )
        stages = stages_of(
            canary=canary, growth=growth, rate=rate, soak=soak, deadline=deadline, max_failures=max_failures,
            heard_again=heard_again, mute_firmware=mute_firmware,
        )  # fmt: skip
        plan.MergeFrom(stages)
        request = pb.RolloutsStartRequest(
            name=text(name, "name"), plan=plan, all_devices=all_devices, dry_run=flag(dry_run, "dry_run")
        )
        return rollout_of((await _calls.start(self._client, request, timeout_s)).rollout)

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

        Call `wait` to wait until the abort is complete. A change that already stands for its whole group
        stays as it is: call `undo` to take it back.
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
        """Returns the rollout once it is done or standing, or once your `abort` or `undo` has finished.

        Raises:
            RolloutFailedError: It has aborted by itself, or was aborted or undone during the wait.
            DeadlineError: It has not ended in time.
        """
        clock = asyncio.get_running_loop().time
        deadline = clock() + real(timeout_s, "timeout_s")
        first = None
        while True:
            try:
                rollout = await self.get(name)
                first = first or rollout
                if rollout.is_settled:
                    break
                why = f"it is {rollout.state}"
                if rollout.problem:
                    why += f": {rollout.problem}"
            except HoldfastError as exc:
                if not is_transient(exc.reason):
                    raise
                why = str(exc)
            if clock() >= deadline:
                raise error(
                    Reason.DEADLINE, f"rollout {name} has not ended within {seconds_text(timeout_s)}: {why}"
                )
            await asyncio.sleep(POLL_S)
        if rollout.state in ("aborted", "undone") and not _was_taken_back(first):
            raise RolloutFailedError(failure_text(name, rollout.state, rollout.reason), rollout)
        return rollout

    async def excuse(
        self, name: str, devices: str | Iterable[str], *, timeout_s: float | None = None
    ) -> builtins.list[RolloutDevice]:
        """Tells a running or paused rollout not to wait for up to 1000 devices, and returns their outcomes.

        They then count neither as good nor as bad, and others take their places in the stage. One that proves
        good after all counts as good.

        Raises:
            InvalidError: One of them has not been given the change. None is excused then.
        """
        request = pb.RolloutsExcuseRequest(name=text(name, "name"), devices=texts_of(devices, "devices"))
        return [device_of(each) for each in (await self._call(request, timeout_s)).devices]

    async def devices(
        self, name: str, outcomes: str | Iterable[str] = (), *, timeout_s: float | None = None
    ) -> AsyncIterator[RolloutDevice]:
        """Iterates over a rollout's devices by scanning the fleet.

        Args:
            name: The rollout's name.
            outcomes: The verdicts, such as "bad", or outcomes to select. By default all devices are returned.
            timeout_s: The timeout for each page. Defaults to the client's timeout.
        """
        wanted = texts_of(outcomes, "outcomes") or list(VERDICTS)
        place = b""
        binding = Binding()
        while True:
            request = pb.RolloutsSurveyRequest(name=text(name, "name"), outcomes=wanted, page=place)
            with binding.applied():
                page = await self._call(request, timeout_s)
            for each in page.devices:
                yield device_of(each)
            place = page.next
            if not place:
                return

    async def _change(
        self, name: str, action: pb.RolloutsChangeRequest.Action.ValueType, timeout_s: float | None
    ) -> Rollout:
        request = pb.RolloutsChangeRequest(name=text(name, "name"), action=action)
        return rollout_of((await self._call(request, timeout_s)).rollout)

    async def _call(self, request: Any, timeout_s: float | None) -> Any:
        return await _calls.call(self._client, request, timeout_s)


def _was_taken_back(rollout: Rollout) -> bool:
    """Returns whether an operator has asked for the rollout's abort or undo."""
    if rollout.state in ("aborting", "aborted"):
        return not rollout.reason
    return rollout.state in ("undoing", "undone")


def _unless_empty(chosen: DeviceSelection, all_devices: bool) -> DeviceSelection | None:
    """Leaves out a selection that is empty by mistake. Before finalizing, nodes take it for all devices."""
    if flag(all_devices, "all_devices") or chosen.ListFields():
        return chosen
    return None


def _names(devices: Iterable[str] | None) -> list[str]:
    if devices is None:
        return []
    names = texts_of(devices, "devices")
    if not names:
        raise invalid("devices", "is empty, so it matches no device. For all devices, leave it out")
    return names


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
    excuse = blocking(Rollouts.excuse)
    devices = iterating(Rollouts.devices)
