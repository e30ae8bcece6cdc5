"""Errors that tell the user to delete jobs first.

Nodes make these checks. A restore makes them too, before it closes a namespace.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from holdfast._shared import rollouts
from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast._shared.jobs.entries import Entry, decoded
from holdfast._shared.jobs.kinds import KINDS
from holdfast.errors import HoldfastError, OutOfSpaceError, Reason, error


def check_deletion(namespace: str, entries: Sequence[Entry]) -> None:
    """Checks that no job prevents deleting the namespace, and raises CONDITION_FAILED otherwise.

    `entries` holds the namespace's jobs, or all jobs if the jobs namespace itself is being deleted.
    """
    if namespace == JOBS_NAMESPACE:
        if entries:
            raise in_the_way(f"namespace {namespace} stores the job {entries[0].job.path}", entries)
    elif unfinished := [each for each in entries if not has_ended(each)]:
        job = unfinished[0].job
        raise in_the_way(
            f"namespace {namespace} has the {job.kind} job {job.name}, which has not ended", unfinished
        )


def in_the_way(message: str, entries: Sequence[Entry]) -> HoldfastError:
    """Returns an error that asks the user to delete these jobs. `message` must name the first one."""
    more = (
        f", and {len(entries) - 1} more: delete them first, this one" if entries[1:] else ": delete it first"
    )
    return error(Reason.CONDITION_FAILED, f"{message}{more} with `{_command(entries[0])}`", field="jobs")


@contextmanager
def advising_if_full() -> Iterator[None]:
    """Rewords an OUT_OF_SPACE error from writing a new job, so that it names the jobs namespace.

    Otherwise users would assume that their own namespace is full.
    """
    try:
        yield
    except OutOfSpaceError as full:
        advice = (
            f"use `holdfast job delete NAMESPACE/NAME`, or `holdfast namespace set {JOBS_NAMESPACE} --budget`"
        )
        message = f"namespace {JOBS_NAMESPACE} has no room for another job: {advice} ({full.message})"
        raise error(full.reason, message, field=full.field) from None


def has_ended(entry: Entry) -> bool:
    """Returns whether a job has ended, or is damaged and so never runs.

    For a rollout it also checks the saved state, which shows the end a moment before the status does.
    """
    if entry.flaw or entry.phase == "done":
        return True
    job, saved = entry.job, decoded(entry.state, dict[str, Any]) or {}
    state = rollouts.state_of(job.settings.get("goal"), saved, job.generation, is_paused=job.paused)
    return job.kind == rollouts.KIND and str(state) in rollouts.ENDS


def _command(entry: Entry) -> str:
    """Returns the command that deletes a job.

    The command needs no worker, and never discards queued changes without asking.
    """
    job, kind = entry.job, KINDS.get(entry.job.kind)
    if kind is not None and kind.deleted_by and not has_ended(entry):
        return kind.deleted_by.format(namespace=job.namespace, path=job.path)
    return f"holdfast job delete {job.path}" + f" --confirm {job.name}" * (job.kind == rollouts.KIND)
