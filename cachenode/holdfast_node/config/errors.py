"""Configuration errors, and a collector that reports them all at once."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Self


class ConfigError(ValueError):
    """A key is missing, unknown or invalid, or the file cannot be read.

    Attributes:
        key: A dotted name such as nodes[0].address, or an environment variable. Empty for the whole file.
        message: What is wrong, and how to fix it.
        others: Further errors in the same configuration.
        place: Where the key is set, such as a line of the file, or empty if that is unknown.
    """

    def __init__(self, key: str, message: str, others: Sequence[ConfigError] = (), place: str = "") -> None:
        self.key = key
        self.message = message
        self.others = tuple(others)
        self.place = place
        super().__init__(key, message, self.others, place)

    def __str__(self) -> str:
        name = f"{self.key} ({self.place})" if self.place else self.key
        first = f"{name}: {self.message}" if name else self.message
        if not self.others:
            return first
        return "\n  ".join([f"{len(self.others) + 1} problems", first, *map(str, self.others)])

    def placed(self, place_of: Callable[[str], str]) -> ConfigError:
        """Returns a copy in which every error says where its key is set."""
        others = [other.placed(place_of) for other in self.others]
        return ConfigError(self.key, self.message, others, place_of(self.key))


class ErrorCollector:
    """Collects the ConfigErrors raised in `with` blocks, so that the user can fix them all at once."""

    def __init__(self) -> None:
        self._errors: list[ConfigError] = []

    def __repr__(self) -> str:
        return f"<Problems {self._errors}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, _: type[BaseException] | None, error: BaseException | None, __: TracebackType | None
    ) -> bool:
        if not isinstance(error, ConfigError):
            return False
        self.add(error)
        return True

    def add(self, error: ConfigError) -> None:
        """Adds an error and the further errors that it carries."""
        self._errors += [error, *error.others]

    def raise_all(self) -> None:
        """Raises one ConfigError that lists all collected errors, if there are any."""
        if self._errors:
            first, *others = self._errors
            raise ConfigError(first.key, first.message, others, first.place)
