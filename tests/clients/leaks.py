"""Fails each kind of cache call with a marked key and value, and collects what a subject says about it."""

from __future__ import annotations

import hashlib

from tests.clients.subjects import Subject

MARK = 8675309123
"""It is in every key and value. It is a number, because parsers quote those too."""
KEY, BROKEN_KEY, TEXT = f"key{MARK}", f"broken{MARK}", f"value{MARK}"
UNDECODABLE = [TEXT, f'{{"{TEXT}": {TEXT}}}', f'{{"version": "{TEXT}"}}', f'{{"version": {MARK}.5e99}}']
CALLS = [
    ("get_or_load", {"keys": [KEY]}),
    ("get_or_load", {"keys": [BROKEN_KEY]}),
    ("cache_set", {"key": KEY, "version": MARK}),
    ("invalidate", {"key": KEY}),
    ("invalidate", {}),
]


class Witness:
    """Makes the calls of one subject. Each case has a new client, because warnings are not repeated."""

    def __init__(self, name, driver, log, database, prefix):
        self.name, self.driver = name, driver
        self._log, self._database, self._prefix = log, database, prefix
        self._subjects, self._answers = [], []

    def subject(self, **settings):
        subject = Subject(self.name, self.driver, f"{self._prefix}{len(self._subjects)}/", **settings)
        self._subjects.append(subject)
        return subject

    def fail_values(self, stored):
        """Fails values without any setup of logging, and again after turning on the most verbose level.

        Returns the keys that the warnings of the first round should have named, but have not.
        """
        names = [logged_key(subject) for subject in self._fail_values(stored)]
        unnamed = [name for name in names if name not in self.log()]
        self.driver.send(client="", op="log_everything").result(60)
        self._fail_values(stored)
        return unnamed

    def _fail_values(self, stored):
        """Returns the subjects that must warn, of a value that is too large, uncacheable or undecodable."""
        self.subject().call("error", KEY, TEXT)
        warners = [self.subject()]
        warners[-1].call("large", KEY, TEXT)
        if self.name != "django":  # As with Django's own backends, the caller gets the error of pickle.
            warners.append(self.subject())
            warners[-1].call("uncacheable", KEY, TEXT)
        readers = [self.subject() for _ in UNDECODABLE]
        for reader, data in zip(readers, UNDECODABLE, strict=True):
            stored.put(reader.stored_key(KEY), data)
            self.send(reader.before(self._database), *CALLS[0]).exception(60)
        if self.name != "python":  # It takes the value for one of another release, which is an ordinary miss.
            warners.append(readers[0])
        return warners

    def client(self, **settings):
        """Returns a client whose cache takes all of CALLS."""
        options = {"store_puts": True} if self.name == "spring" else {}
        return self.subject(**settings).before(self._database, **options)

    def send(self, client, op, fields):
        self._answers.append(answer := client.send(op, **fields))
        return answer

    def close(self):
        """Closes the clients, which may then warn of pending invalidations."""
        return [self.send(subject.client, "close", {}) for subject in self._subjects]

    def log(self):
        return self._log.read_text(errors="replace")

    def leaks(self):
        """Returns the marked lines of the log, and of the errors with their causes."""
        errors = [error for answer in self._answers if (error := answer.exception(60))]
        said = "\n".join([self.log(), *(f"{error}\n{error.trace}" for error in errors)])
        return sorted({line[:300] for line in said.splitlines() if str(MARK) in line})


def logged_key(subject):
    digest = hashlib.sha256(subject.stored_key(KEY).encode()).hexdigest()
    return f"{subject.stored_prefix}#{digest[:8]}"
