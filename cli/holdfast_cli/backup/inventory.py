"""Orders the backups in a place (a folder or URL), picks the newest one, and applies retention.

The clock of the machine that made a backup is never trusted alone to say which of two backups is later. If
their order is uncertain, `newest` reports the ambiguity, and `prune` keeps both.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import cmp_to_key
from typing import Final, NamedTuple

from holdfast_cli.backup.manifest import Summary
from holdfast_cli.backup.store import DamagedBackupError, Folder, MissingError
from holdfast_cli.commands import CommandError
from holdfast_cli.output import count_text

ABANDONED_MS: Final = 86_400_000
REPLICAS_DIFFER_MS: Final = 1000
"""How far the clocks of a shard's replicas may be apart."""
NEARLY_EMPTY: Final = 10
"""A backup counts as nearly empty if another has more than this many times its keys."""


class Backup(NamedTuple):
    """A complete backup: its folder, and the summary from its manifest."""

    folder: Folder
    summary: Summary


class Unusable(NamedTuple):
    """A backup folder without a usable manifest. `state` is unfinished, damaged or unreadable."""

    folder: Folder
    state: str
    why: str


class Choice(NamedTuple):
    """The backup that `newest` selected.

    Attributes:
        ambiguity: Why this may be the wrong backup, with a list of the candidates, or empty if the choice is
            clear.
        warnings: Messages about the backups that were skipped.
    """

    folder: Folder
    ambiguity: str = ""
    warnings: tuple[str, ...] = ()


def survey(place: Folder) -> list[Backup | Unusable]:
    """Lists the backups in `place`, oldest first, or `place` alone if it is itself a backup."""
    return sorted(filter(None, map(_read, place.backups())), key=cmp_to_key(_compare))


def _read(folder: Folder) -> Backup | Unusable | None:
    try:
        if not folder.is_complete():
            return Unusable(folder, "unfinished", f"{folder.shown} is unfinished")
        return Backup(folder, folder.summary())
    except MissingError:  # just deleted; a versioned bucket may keep listing its name
        return None
    except CommandError as error:
        state = "damaged" if isinstance(error, DamagedBackupError) else "unreadable"
        return Unusable(folder, state, error.message)


def _compare(one: Backup | Unusable, other: Backup | Unusable) -> int:
    order = 0
    if (
        isinstance(one, Backup)
        and isinstance(other, Backup)
        and one.summary.incarnation == other.summary.incarnation
    ):
        order = _is_after(one.summary, other.summary) - _is_after(other.summary, one.summary)
    return order or (_time(one) > _time(other)) - (_time(one) < _time(other))


def _time(each: Backup | Unusable) -> tuple[int, int]:
    if isinstance(each, Backup):
        return each.summary.cluster_time_ms, each.summary.created_ms
    return each.folder.named_ms, 0


def _is_after(one: Summary, other: Summary) -> bool:
    """Returns whether `one` is certainly the later of two backups of the same incarnation.

    The shards' logs and one clock must agree on this, or both clocks if the logs are equal. A single clock is
    not enough, because the machine's clock may be wrong, and an idle shard's clock is behind after a restart.
    """
    shared = one.log_indexes.keys() & other.log_indexes.keys()
    leads = [one.log_indexes[group] - other.log_indexes[group] for group in shared]
    clocks = (
        one.cluster_time_ms + REPLICAS_DIFFER_MS >= other.cluster_time_ms,
        one.created_ms > other.created_ms,
    )
    return min(leads, default=0) >= 0 and any(leads) + sum(clocks) >= 2


def _dwarfs(one: Summary, other: Summary, namespaces: Collection[str] = ()) -> bool:
    return one.keys_in(namespaces) > NEARLY_EMPTY * other.keys_in(namespaces)


def newest(place: Folder, namespaces: Collection[str] = ()) -> Choice:
    """Selects the newest whole-cluster backup in `place`, or `place` if it is itself a backup.

    `namespaces` are the namespaces that the caller wants, or empty for all.
    """
    if place.backups() == [place]:
        return Choice(place)
    backups = survey(place)
    whole = [each for each in backups if isinstance(each, Backup) and not each.summary.partial]
    broken = [each for each in backups if isinstance(each, Unusable) and each.state != "unfinished"]
    if len({each.summary.cluster_id for each in backups if isinstance(each, Backup)}) > 1:
        raise CommandError(
            f"{place.shown} has backups of several clusters: choose one from `holdfast backup list`"
        )
    if not whole and not broken:
        partial = [each.folder.shown for each in backups if isinstance(each, Backup)]
        advice = "see `holdfast backup list`"
        if partial:
            advice = f"to use a partial backup, pass its own folder. The latest is {partial[-1]}"
        raise CommandError(f"{place.shown} has no complete backup of a whole cluster: {advice}")
    best = whole[-1] if whole else None
    if best is None or (broken and broken[-1].folder.named_ms >= min(_time(best))):
        raise CommandError(f"the newest backup cannot be used: {broken[-1].why}")
    warnings = [each.why for each in broken] + [
        f"passing over {each.folder.shown}, which is later but "
        + ("has only some namespaces, or is salvaged" if isinstance(each, Backup) else "unfinished")
        for each in backups[backups.index(best) + 1 :]
        if each not in whole and each not in broken
    ]
    if ahead := [each for each in whole if each.summary.created_ms > best.summary.created_ms]:
        warnings.append(f"a clock was wrong: {ahead[-1].folder.shown} is older than its name says")
    ambiguity = _find_ambiguity(best, whole, place, namespaces)
    if broken and not ambiguity and not best.summary.keys_in(namespaces):
        ambiguity = _ambiguity_text(
            place, "a newest backup that is empty, and others that cannot be read", [best], namespaces
        )
    return Choice(best.folder, ambiguity, tuple(warnings))


def _find_ambiguity(best: Backup, whole: list[Backup], place: Folder, namespaces: Collection[str]) -> str:
    incarnations = {each.summary.incarnation: each for each in whole}
    if len(incarnations) > 1:
        what = "backups from before and after the cluster was created again, restored or recovered"
        return _ambiguity_text(place, what, list(incarnations.values()), namespaces)
    own = best.summary
    for other in reversed(whole):
        if other is not best and not _is_after(own, other.summary):
            what = "backups whose order is unknown, as their clocks and logs disagree"
        elif _dwarfs(other.summary, own, namespaces):
            what = "a newest backup that is empty or nearly so, and a full one before it"
        elif other.summary.rights_enabled and not own.rights_enabled:
            what = "a newest backup with access control off, and an earlier one with access control on"
        else:
            continue
        return _ambiguity_text(place, what, [other, best], namespaces)
    return ""


def _ambiguity_text(place: Folder, what: str, candidates: list[Backup], namespaces: Collection[str]) -> str:
    lines = (
        f"\n  {folder.shown}: incarnation {summary.incarnation},"
        f" {count_text(summary.keys_in(namespaces), 'key')}, {count_text(summary.users, 'user')},"
        f" access control {'on' if summary.rights_enabled else 'off'}"
        for folder, summary in candidates
    )
    return (
        f"{place.shown} has {what}. Choose one of these, or another from"
        f" `holdfast backup list`:{''.join(lines)}"
    )


class Pruned(NamedTuple):
    """The outcome of `prune`.

    Attributes:
        deleted: The names of the deleted folders.
        warnings: Why other backups were kept.
        failures: The errors for deletions that the store refused.
    """

    deleted: list[str]
    warnings: list[str]
    failures: list[str]


def prune(place: Folder, latest: Backup, keep: int) -> Pruned:
    """Deletes all but the newest `keep` backups of the same series as `latest`.

    Unfinished backups are deleted after a day. Backups of another incarnation are kept, and so is the last
    full backup before nearly empty ones, because scheduled backups after a disaster must not replace the data
    that is needed to repair it.
    """
    own, backups, done = latest.summary, survey(place)[::-1], Pruned([], [], [])
    older = [
        each
        for each in backups
        if isinstance(each, Backup) and each.summary.series == own.series and _is_after(own, each.summary)
    ]
    full = next((each for each in older if _dwarfs(each.summary, own)), None)
    if full is not None and full in older[keep - 1 :]:
        done.warnings.append(
            f"keeping {full.folder.shown}: it has {count_text(full.summary.keys_in(()), 'key')}, the new"
            f" backup {own.keys_in(())}. Delete it yourself if that is intended"
        )
    surplus = [each.folder for each in older[keep - 1 :] if each is not full]
    for each in backups:
        if isinstance(each, Unusable) and each.folder.named_cluster == own.cluster_id:
            if each.state != "unfinished":
                done.warnings.append(each.why)
            elif each.folder.named_ms < min(_time(latest)) - ABANDONED_MS:
                surplus.append(each.folder)
    for folder in surplus:
        try:
            folder.delete()
            done.deleted.append(folder.name)
        except CommandError as error:
            done.failures.append(error.message)
    return done
