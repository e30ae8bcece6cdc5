"""The Django backend beside a real Redis. Each test has its own process, for Django's settings."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys

import pytest

from tests.integration.process_cluster import ROOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server"),
]


def output_of(module, *arguments):
    command = [sys.executable, "-m", f"tests.integration.{module}", *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_random_programs_of_two_instances_give_the_results_of_redis_through_failovers():
    """With FOLLOW_TRANSACTIONS off; by default, those of Redis with the two protections."""
    assert output_of("django_programs", "--seeds", "40") == "0 of 40 programs differ\n"


def test_limiters_refuse_the_fourth_attempt_as_on_redis():
    """Those of the REST framework and of allauth, although each request is rolled back."""
    found = json.loads(output_of("django_limits"))
    assert len(found) == 9
    assert found == {name: [400, 400, 400, 429, 429, 429] for name in found}
