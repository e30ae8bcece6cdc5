"""Fixtures that tests on real processes share."""

from __future__ import annotations

import asyncio

import pytest

from examples.settings_service.postgres import IS_INSTALLED, Postgres
from tests.integration.databases import Database


@pytest.fixture(scope="module")
def postgres():
    if not IS_INSTALLED:
        pytest.skip("PostgreSQL is not installed: apt-get install postgresql")
    with Postgres() as started:
        yield started


@pytest.fixture
def database(request, tmp_path):
    with asyncio.Runner() as runner:
        if request.param == "sqlite":
            made = Database(f"sqlite:///{tmp_path}/rows.db", runner)
            made("PRAGMA journal_mode = WAL")
        else:
            made = Database(request.getfixturevalue("postgres").url, runner)
            made("DROP SCHEMA public CASCADE", "CREATE SCHEMA public")
        yield made
        for worker in made.workers:
            runner.run(worker.close())
