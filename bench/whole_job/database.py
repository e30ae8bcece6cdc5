"""The table of devices, the defaults of their groups, and the documents that must result from both.

The expected documents are one query, so the comparison shares no code with the product.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import psycopg

SCHEMA = """
DROP TABLE IF EXISTS lamps, groups, touched;
CREATE TABLE lamps (
    id text PRIMARY KEY, account text, display_name text, firmware text, mode text, brightness int,
    volume int, target_celsius int, child_lock boolean, report_interval_s int, wifi jsonb, quiet_hours jsonb,
    log_level text, changed_at bigint, time_zone text, site text, model text
);
CREATE TABLE groups (site text PRIMARY KEY, defaults jsonb);
CREATE TABLE touched (id text PRIMARY KEY)
"""
ADD_GROUPS = """
INSERT INTO groups SELECT 'site-' || n, jsonb_build_object(
    'time_zone', (ARRAY['Europe/Oslo', 'Europe/Lisbon', 'America/Denver', 'Asia/Seoul'])[1 + mod(n, 4)],
    'locale', (ARRAY['nb_NO', 'pt_PT', 'en_US', 'ko_KR'])[1 + mod(n, 4)],
    'ntp_server', 'ntp' || n || '.example.com',
    'update_channel', CASE WHEN mod(n, 10) = 0 THEN 'beta' ELSE 'stable' END
) FROM generate_series(0, %(groups)s - 1) n
"""
ADD_LAMPS = """
INSERT INTO lamps SELECT
    id, left(md5(id), 16),
    (ARRAY['Kitchen', 'Hall', 'Bedroom', 'Garage', 'Office'])[1 + mod(get_byte(drawn, 0), 5)]
        || ' ' || get_byte(drawn, 1),
    '3.' || mod(get_byte(drawn, 2), 5) || '.' || mod(get_byte(drawn, 3), 10),
    (ARRAY['eco', 'comfort', 'night'])[1 + mod(get_byte(drawn, 4), 3)],
    mod(get_byte(drawn, 5), 101), mod(get_byte(drawn, 6), 11), 15 + mod(get_byte(drawn, 7), 12),
    get_byte(drawn, 8) < 40, 30 << mod(get_byte(drawn, 9), 5),
    jsonb_build_object('ssid', 'home-' || right(md5(id), 6), 'channel', 1 + mod(get_byte(drawn, 10), 13)),
    jsonb_build_object('from', 18 + mod(get_byte(drawn, 11), 6), 'until', mod(get_byte(drawn, 12), 9)),
    'warning', 1790000000 + 65536 * get_byte(drawn, 13) + 256 * get_byte(drawn, 14) + get_byte(drawn, 15),
    CASE WHEN get_byte(drawn, 16) < 13 THEN 'UTC' END,
    'site-' || mod(n, %(sites)s), 'm' || mod(n, 7)
FROM generate_series(%(first)s::int, %(last)s::int) n,
    LATERAL (SELECT 'lamp-' || lpad(n::text, 9, '0') AS id, sha256(n::text::bytea) AS drawn OFFSET 0) lamp
ON CONFLICT DO NOTHING
"""
"""A lamp has 15 settings of its own, and one in twenty overrides its group's time zone."""
_DOCUMENT = """
    coalesce(defaults, '{}') || jsonb_strip_nulls(to_jsonb(lamps) - ARRAY['id', 'site', 'model']),
    jsonb_build_object('site', site, 'model', model)
"""
_RETIRED = "SELECT id, '{}', '{}' FROM touched WHERE NOT EXISTS (SELECT FROM lamps WHERE id = touched.id)"
_DOCUMENTS = f"SELECT id, {_DOCUMENT} FROM lamps LEFT JOIN groups USING (site)"
ALL_DOCUMENTS = f"{_DOCUMENTS} UNION ALL {_RETIRED}"
"""The name, settings and labels of each device. A deleted row leaves a document without either."""

SPARE_LAMPS = 200
"""The number of lamps that come and go. They follow the others, and never connect."""
CHANGES = {
    "UPDATE lamps SET brightness = mod(brightness + 1, 101), changed_at = changed_at + 1": 12,
    "UPDATE lamps SET time_zone = CASE WHEN time_zone IS NULL THEN 'UTC' END": 3,
    "UPDATE lamps SET site = %(site)s": 3,
}
"""The changes of one lamp, each with its weight."""
SPARE_SHARE = 0.1


def create(database: psycopg.Connection[Any], devices: int, sites: int, groups: int) -> None:
    """Creates the tables. The first `groups` sites have defaults."""
    database.execute(SCHEMA)
    database.execute(ADD_GROUPS, {"groups": groups})
    database.execute(ADD_LAMPS, {"first": 0, "last": devices - 1, "sites": sites})
    database.execute("VACUUM ANALYZE")


def changer(database: psycopg.Connection[Any], devices: int, sites: int) -> Callable[[], None]:
    """Returns a function that commits one random change, as an application would."""

    def change() -> None:
        is_spare = random.random() < SPARE_SHARE
        number = devices + random.randrange(SPARE_LAMPS) if is_spare else random.randrange(devices)
        lamp = {"id": f"lamp-{number:09}", "site": f"site-{random.randrange(sites)}"}
        with database.transaction():
            database.execute("INSERT INTO touched VALUES (%(id)s) ON CONFLICT DO NOTHING", lamp)
            if not is_spare:
                (update,) = random.choices([*CHANGES], [*CHANGES.values()])
                database.execute(f"{update} WHERE id = %(id)s", lamp)
            elif not database.execute("DELETE FROM lamps WHERE id = %(id)s", lamp).rowcount:
                database.execute(ADD_LAMPS, {"first": number, "last": number, "sites": sites})

    return change
