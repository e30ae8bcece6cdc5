"""The test that finds each planted bug.

`python -m tests.planted.finders [SEED]` draws 40 bugs, by default with the commit's hash as the seed, and
prints the tier that finds each.
"""
# ruff: noqa: T201 - a script

from __future__ import annotations

import random
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

from tests.planted.bugs import EVERY_BUG
from tests.planted.group_bugs import GROUP_BUGS
from tests.planted.put_bugs import PUT_BUGS
from tests.planted.search import ROOT, recorded

DRAWN = 40
TIERS = {"make test": "not slow and not extended", ".ci/run": "slow and not extended"}


class Finder(NamedTuple):
    """A test, and the text with which it must fail."""

    test: str
    says: str = "AssertionError"


def _finders(test: str, says: dict[str, str]) -> dict[str, Finder]:
    return {bug: Finder(f"tests/{test}", text) for bug, text in says.items()}


def _in_file(file: str, bugs_by_test: dict[str, list[str]]) -> dict[str, Finder]:
    return {bug: Finder(f"tests/{file}::{test}") for test, bugs in bugs_by_test.items() for bug in bugs}


FINDERS = {
    **{
        bug: Finder(f"tests/sim/test_recorded.py::test_no_rule_is_broken[{found.schedule}]", found.invariant)
        for bug, found in recorded().items()
    },
    **_finders(
        "property/test_batches.py::test_batched_calls_give_the_same_results_as_single_calls",
        {
            "batch-loses-identity": "no order explains the calls",
            "batch-forgets-doubt": "no order explains the calls",
            "batch-mixes-callers": "not denied",
            "write-counts-as-unsent": "no order explains the calls",
            "request-has-no-deadline": "no answer in time",
            "write-ignores-error": "no order explains the calls",
        },
    ),
    **_finders(
        "property/test_late_pages.py::test_a_mirror_follows_its_source_and_is_promoted",
        {
            "page-not-fenced": "the mirror goes back",
            "fence-goes-back": "the mirror goes back",
            "fence-not-in-snapshot": "the mirror goes back",
            "copy-keeps-deleted-keys": "a complete range lacks a change",
            "page-after-promotion": "a shard that is no mirror has accepted a page",
            "keys-not-renumbered": "a revision of the source beats one of the promoted side",
        },
    ),
    **_finders(
        "property/test_late_pages.py::test_two_workers_leave_the_last_write_of_each_key_in_a_table",
        {"position-not-fenced": "an older row has replaced a newer one"},
    ),
    **_finders(
        "property/test_rollouts.py::test_rollouts_keep_their_promises_under_kills_and_late_writes",
        {
            "rollout-canary-starts-again": "more devices than the canary had a bad value",
            "rollout-silence-succeeds": "more devices than the canary had a bad value",
            "rollout-undo-deletes": "a device lacks its earlier value after the undo",
            "rollout-hand-takes-nothing": "a device lacks its earlier value after the undo",
            "rollout-step-given-twice": "a device did not get the value once",
            "rollout-step-not-withdrawn": "a late write has changed a device after the undo",
            "rollout-mark-not-compared": "a late write has changed a device after the undo",
            "rollout-abort-leaves-offline": "an offline device would get the value after the abort",
            "rollout-pending-answers": "more devices than the canary had a bad value",
        },
    ),
    **_finders(
        "property/test_settings_rule.py::test_firmware_runs_what_the_model_predicts",
        dict.fromkeys(
            ("row-deletes-defaults", "deleted-row-is-selected", *(bug.name for bug in GROUP_BUGS)),
            "the devices run",
        ),
    ),
    **_finders(
        "property/test_rollout_evidence.py::test_a_heartbeat_is_no_answer_for_an_overwritten_field",
        {"overwrite-ends-the-trial": "aborted"},
    ),
    **_in_file(
        "virtual/test_device_writer.py",
        {
            "test_an_update_does_not_overwrite_one_that_has_timed_out": ["device-blind-write"],
            "test_a_deposed_leader_decides_nothing_by_its_stale_copy": ["device-stale-draft"],
            "test_a_get_does_not_trust_a_replica_that_has_missed_an_update": ["device-stale-read"],
        },
    ),
    **_in_file(
        "property/test_released_results.py",
        {"test_results_events_and_digest_are_those_of_the_release": [bug.name for bug in PUT_BUGS]},
    ),
    **_in_file(
        "unit/holdfast_node/rpc/cache/test_service_gets.py",
        {
            "test_a_shard_that_is_sealed_meanwhile_gives_no_value": ["get-ignores-seal"],
            "test_a_key_that_expires_meanwhile_is_absent_before_its_removal": ["get-shows-expired"],
            "test_a_key_that_becomes_overdue_meanwhile_waits_for_a_stamp": ["get-shows-overdue"],
            "test_a_namespace_that_is_superseded_meanwhile_refuses_the_read": ["get-ignores-mirror"],
            "test_a_permission_that_is_revoked_meanwhile_gives_no_value": ["get-keeps-permission"],
            "test_a_new_limit_holds_for_the_next_get": [
                "call-keeps-limits",
                "call-skips-queue",
                "frame-reads-for-free",
            ],
            "test_a_new_map_holds_for_the_next_get": ["call-keeps-routing"],
            "test_a_get_sees_the_earlier_writes_of_its_frame": [
                "get-overtakes-write",
                "columns-overtake-write",
                "get-overtakes-range",
                "get-overtakes-piece",
            ],
            "test_only_large_values_wait_for_memory": ["get-ignores-memory"],
        },
    ),
    **_in_file(
        "virtual/test_puts.py",
        {
            "test_writes_take_effect_in_the_order_in_which_they_arrive": ["write-passes-waiting-puts"],
            "test_at_its_deadline_a_proposed_put_is_unknown_and_a_waiting_one_is_refused": [
                "late-put-is-refused"
            ],
            "test_a_put_without_the_permission_is_denied_and_its_neighbours_succeed": ["one-put-permits-all"],
        },
    ),
    **_in_file(
        "virtual/test_relay.py",
        {
            "test_a_write_is_not_retried_after_a_later_one_of_its_key_has_succeeded": [
                "run-retries-overtaken-write"
            ],
            "test_a_write_that_has_failed_unseen_is_not_applied_after_a_later_one": ["run-takes-any-write"],
            "test_every_node_serves_all_kinds_of_operation_as_text": ["range-waits-for-nothing"],
        },
    ),
    **_in_file(
        "virtual/test_unary_writes.py",
        {
            "test_repeats_in_one_turn_all_get_the_answer": ["repeat-replaces-write"],
            "test_an_idempotency_key_is_refused_after_a_long_pause": ["write-after-pause"],
        },
    ),
    **_in_file(
        "virtual/test_races.py",
        {
            "test_the_snapshot_of_a_watch_at_a_late_follower_has_an_acknowledged_write": [
                "snapshot-of-a-late-replica"
            ],
            "test_a_new_namespace_has_leaders_when_its_creation_is_reported": ["namespace-before-leaders"],
            "test_a_web_session_waits_for_a_slow_election": ["waiting-follower-counts-as-dead"],
        },
    ),
    **_in_file(
        "integration/follow/test_one_table.py",
        {
            "test_a_note_that_is_committed_after_a_later_one_is_not_lost": ["follow-cursor"],
            "test_a_worker_that_has_lost_its_lease_writes_no_page_and_deletes_no_note": ["follow-not-fenced"],
        },
    ),
    **_in_file(
        "integration/follow/test_joins.py",
        {"test_a_change_of_any_table_reaches_the_devices": ["follow-misses-old-join-value"]},
    ),
    **_in_file(
        "unit/holdfast_worker/mqtt/test_notices.py",
        {"test_a_bridge_that_starts_sends_the_delta_that_a_device_has_missed": ["mqtt-resends-nothing"]},
    ),
    **_in_file(
        "property/test_rollout_silence.py",
        {
            "test_devices_that_report_and_die_hold_up_the_canary_and_become_a_finding": ["silence-is-good"],
            "test_a_harmless_change_reaches_firmware_that_syncs_once_an_hour": ["silence-is-bad"],
            "test_mute_firmware_finishes_with_its_option": ["mute-option-ignored"],
            "test_a_dial_within_the_soak_time_passes_the_trial_on_to_another_device": ["diverged-is-good"],
        },
    ),
    **_in_file(
        "unit/holdfast/_shared/documents/test_differences.py",
        {
            "test_a_copied_report_proves_nothing_until_the_device_repeats_each_field": [
                "copied-report-is-never-verified"
            ],
            "test_a_row_does_not_send_an_unchanged_field_again_to_a_device_whose_dial_was_turned": [
                "same-row-resends"
            ],
        },
    ),
    **_finders(
        "unit/holdfast/_shared/documents/test_differences.py",
        dict.fromkeys(
            ("copied-report-is-trusted", "leftover-is-in-sync"), "'NoneType' object has no attribute"
        ),
    ),
    **_finders("virtual/test_device_reserve.py", {"bookkeeping-has-no-reserve": "OUT_OF_SPACE"}),
    **_in_file(
        "unit/holdfast_node/rpc/placement/test_convert.py",
        {"test_a_new_namespace_has_defaults": ["new-namespace-evicts-permanent-keys"]},
    ),
    **_in_file(
        "property/test_idle_syncs.py",
        {
            "test_a_device_is_not_idle_from_the_moment_at_which_its_group_changes": [
                "idle-sync-misses-new-defaults"
            ]
        },
    ),
}


def run_finder(bug: str, markers: str) -> subprocess.CompletedProcess[str]:
    """Runs the bug's test with the bug, unless its markers differ."""
    selection = ["-x", "--tb=native", "-m", markers, FINDERS[bug].test]
    command = [sys.executable, "-m", "tests.planted", bug, "pytest", *selection]
    return subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True)


def is_found(bug: str, ended: subprocess.CompletedProcess[str]) -> bool:
    return ended.returncode == pytest.ExitCode.TESTS_FAILED and FINDERS[bug].says in ended.stdout


def tier_that_finds(bug: str) -> str:
    found = (tier for tier, markers in TIERS.items() if is_found(bug, run_finder(bug, markers)))
    return next(found, "none")


def main() -> None:
    (seed,) = sys.argv[1:] or subprocess.check_output(["git", "rev-parse", "HEAD"], text=True).split()
    bugs = random.Random(seed).sample(sorted(EVERY_BUG), DRAWN)
    counts = Counter()
    with ThreadPoolExecutor(2) as pool:
        for bug, tier in zip(bugs, pool.map(tier_that_finds, bugs), strict=True):
            counts[tier] += 1
            print(f"{bug:36} {tier}", flush=True)
    print(f"seed {seed}: {dict(counts)}")
    sys.exit(bool(counts["none"]))


if __name__ == "__main__":
    main()
