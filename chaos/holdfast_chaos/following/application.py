"""Changes a table with seeded plain SQL, and reads what was committed. It knows nothing of Holdfast.

Each write gives its row a new stamp. A trigger of the harness records the stamps of each key, in the
transaction that writes them, so the row's lock orders them.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from typing import Any, Final

import psycopg

KEYS: Final = 150
SESSIONS: Final = 3
SITES: Final = ("oslo", "rome", None)
_SCHEMA: Final = """
    CREATE SEQUENCE {0}_stamps;
    CREATE TABLE {0} (id text PRIMARY KEY, stamp bigint DEFAULT nextval('{0}_stamps'), site text, more jsonb);
    CREATE TABLE {0}_history (number bigserial PRIMARY KEY, id text, stamp bigint);
    CREATE FUNCTION {0}_remember() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO {0}_history (id) SELECT OLD.id
            WHERE OLD.id IS NOT NULL AND OLD.id IS DISTINCT FROM NEW.id;
        INSERT INTO {0}_history (id, stamp) SELECT NEW.id, NEW.stamp WHERE NEW.id IS NOT NULL;
        RETURN NULL;
    END $$;
    CREATE TRIGGER remember AFTER INSERT OR UPDATE OR DELETE ON {0}
        FOR EACH ROW EXECUTE FUNCTION {0}_remember();
    INSERT INTO {0} (id, site) SELECT 'd' || n, 'oslo' FROM generate_series(0, {1} - 1, 2) n
"""
_LARGE: Final = """
    UPDATE {0} SET stamp = DEFAULT, more = jsonb_build_object('list', jsonb_build_array(1, 2.5), 'text',
        (SELECT string_agg(md5(n || id), '') FROM generate_series(1, %(size)s) n)) WHERE id = %(key)s
"""
_STATEMENTS: Final = {
    "updates": (10, "UPDATE {0} SET stamp = DEFAULT, site = %(site)s WHERE id = %(key)s"),
    "inserts": (5, "INSERT INTO {0} (id, site) VALUES (%(key)s, %(site)s) ON CONFLICT DO NOTHING"),
    "deletes": (2, "DELETE FROM {0} WHERE id = %(key)s"),
    "changed_keys": (3, "UPDATE {0} SET stamp = DEFAULT, id = %(other)s WHERE id = %(key)s"),
    "large_values": (1, _LARGE),
    "wide_updates": (1, "UPDATE {0} SET stamp = DEFAULT WHERE id LIKE %(key)s || '%%'"),
}
"""The weight and the SQL of each kind of statement. A large value is stored outside its row."""


class Application:
    """The sessions of one table. `counts` has the statements and transactions that have taken effect."""

    def __init__(self, url: str, table: str, seed: int) -> None:
        self._url, self._table, self._seed = url.replace("+psycopg", ""), table, seed
        self.counts: Counter[str] = Counter()
        self.is_writing = True

    async def query(self, statement: str) -> list[Any]:
        """Runs a statement that may be repeated, as soon as the database answers. {0} is the table."""
        while True:
            try:
                async with await psycopg.AsyncConnection.connect(self._url, autocommit=True) as connection:
                    cursor = await connection.execute(statement.format(self._table, KEYS))
                    return await cursor.fetchall() if cursor.description else []
            except psycopg.OperationalError:
                await asyncio.sleep(0.2)

    async def create(self) -> None:
        await self.query(_SCHEMA)

    async def write(self) -> None:
        """Writes until `is_writing` is cleared."""
        await asyncio.gather(*(self._session(random.Random(f"{self._seed} {n}")) for n in range(SESSIONS)))

    async def _session(self, rng: random.Random) -> None:
        while self.is_writing:
            try:
                async with await psycopg.AsyncConnection.connect(self._url, autocommit=True) as connection:
                    while self.is_writing:
                        await self._transaction(connection, rng)
                        await asyncio.sleep(rng.uniform(0, 0.3))
            except psycopg.OperationalError, psycopg.IntegrityError:  # also a deadlock, or a taken key
                await asyncio.sleep(0.1)

    async def _transaction(self, connection: psycopg.AsyncConnection[Any], rng: random.Random) -> None:
        is_long, is_undone, done = rng.random() < 0.08, rng.random() < 0.1, Counter[str]()
        kinds = rng.choices(
            [*_STATEMENTS], [weight for weight, _ in _STATEMENTS.values()], k=rng.randint(1, 3)
        )
        async with connection.transaction(force_rollback=is_undone):
            for kind in kinds:
                key, other = (f"d{rng.randrange(KEYS)}" for _ in range(2))
                values = {
                    "key": key,
                    "other": other,
                    "site": rng.choice(SITES),
                    "size": rng.randint(100, 1500),
                }
                cursor = await connection.execute(_STATEMENTS[kind][1].format(self._table), values)
                done[kind] += bool(cursor.rowcount)
            if is_long:
                await asyncio.sleep(rng.uniform(0.5, 3))
        self.counts += {"rollbacks": 1} if is_undone else {**done, "long_transactions": is_long}
