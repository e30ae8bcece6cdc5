"""The error of a configuration, which names every problem that one reading finds."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Self


class ConfigError(ValueError):
    """A key is missing, unknown or invalid, or the file cannot be read.

    Attributes:
        key: its dotted name, such as nodes[0].address, or an environment variable; empty for the whole file.
        message: its fault, and what to do.
        others: further problems of the same configuration.
        place: where it is written, such as a line of the file; empty if not known.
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
        """The same problems with the place of each key."""
        others = [other.placed(place_of) for other in self.others]
        return ConfigError(self.key, self.message, others, place_of(self.key))


class Problems:
    """Collects the ConfigErrors of `with` blocks, so that the user can mend them all at once."""

    def __init__(self) -> None:
        self._found: list[ConfigError] = []

    def __repr__(self) -> str:
        return f"<Problems {self._found}>"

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
        """Adds an error with all its problems."""
        self._found += [error, *error.others]

    def raise_all(self) -> None:
        """Raises one ConfigError with everything that was found; returns if there is nothing."""
        if self._found:
            first, *others = self._found
            raise ConfigError(first.key, first.message, others, first.place)
