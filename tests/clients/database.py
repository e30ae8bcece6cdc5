"""The database behind the drivers' loaders: an HTTP server that counts its reads and can hold them up."""

from __future__ import annotations

import json
import threading
from collections import Counter
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.integration.process_cluster import eventually

BROKEN = object()


class Database(ThreadingHTTPServer):
    """rows: the version of each key, or BROKEN."""

    request_queue_size = 256

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/"
        self.rows: dict[str, object] = {}
        self.reads: Counter[str] = Counter()
        self.may_answer = threading.Event()
        self.may_answer.set()
        self.answers = threading.Semaphore(0)
        self.lock = threading.Lock()

    @contextmanager
    def held(self):
        """A read sees its row as it is on arrival, but is answered only after this block."""
        self.may_answer.clear()
        try:
            yield
        finally:
            self.may_answer.set()

    def answer_one(self) -> None:
        """Within `held`, answers one of the reads that wait."""
        self.answers.release()

    def await_reads(self, count: int) -> None:
        eventually(lambda: self.reads.total() >= count, f"{count} reads of the database")


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        database, key = self.server, self.path[1:]
        with database.lock:
            row = database.rows.get(key)
            database.reads[key] += 1
        while not (database.may_answer.wait(0.01) or database.answers.acquire(blocking=False)):
            pass
        status = 404 if row is None else 500 if row is BROKEN else 200
        body = json.dumps({"version": row} if status == 200 else None).encode()
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.send_header("Connection", "close")
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, *_) -> None:
        pass


@contextmanager
def serving():
    with Database() as database:
        thread = threading.Thread(target=database.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield database
        finally:
            database.shutdown()
            thread.join()


def confirm_all(client, consumer):
    """Plays a write-behind job, and returns the keys that it has received."""
    keys = set()
    while (page := client.changes.take(consumer)).changes:
        keys |= {change.key for change in page.changes}
        client.changes.confirm(page)
    return keys
