"""One process of a Django program, with its own client and database. `django_programs` directs it."""

from __future__ import annotations

import contextlib
import multiprocessing
from typing import Any, NamedTuple

import django
from asgiref.sync import async_to_sync
from django.conf import settings
from django.db import connection, transaction
from holdfast.django import HoldfastCache


class Function(NamedTuple):
    """Stands for a function of `get_or_set`, which lets the other instance act before it returns `value`."""

    value: Any


def outcome(call, *args, **kwargs):
    try:
        return call(*args, **kwargs)
    except Exception as error:  # noqa: BLE001 - compared
        return type(error).__name__


class Commands:
    def __init__(self, pipe):
        self.pipe, self.blocks, self.cache = pipe, [], None

    def connect(self, endpoints, options):
        self.cache = HoldfastCache(endpoints, {"OPTIONS": options})

    def begin(self):
        self.blocks.append(transaction.atomic())
        self.blocks[-1].__enter__()

    def end(self, commits):
        self.blocks.pop().__exit__(None if commits else KeyError, None, None)

    def execute(self, statement):
        connection.cursor().execute(statement).close()

    def call(self, name, args, kwargs, is_async=False):
        method = async_to_sync(getattr(self.cache, f"a{name}")) if is_async else getattr(self.cache, name)
        args = [self.function_of(each) if isinstance(each, Function) else each for each in args]
        return outcome(method, *args, **kwargs)

    def function_of(self, given):
        def function():
            self.pipe.send(given)
            self.pipe.recv()
            return given.value

        return function


def serve(pipe, database):
    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": database}})
    django.setup()
    commands = Commands(pipe)
    commands.execute("CREATE TABLE rows (n integer)")
    with contextlib.suppress(EOFError):
        while True:
            name, arguments = pipe.recv()
            pipe.send(getattr(commands, name)(*arguments))


class Instance:
    def __init__(self, database):
        context = multiprocessing.get_context("spawn")
        self.pipe, theirs = context.Pipe()
        context.Process(target=serve, args=(theirs, database), daemon=True).start()
        theirs.close()

    def run(self, name, *arguments, meanwhile=None):
        """Runs a method of `Commands`, and calls `meanwhile` from within a `Function`."""
        self.pipe.send((name, arguments))
        while True:
            assert self.pipe.poll(60), f"the instance does not finish {name}"
            if not isinstance(answer := self.pipe.recv(), Function):
                return answer
            meanwhile()
            self.pipe.send(None)
