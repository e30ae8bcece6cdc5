"""Compresses individual values with a trained zstd dictionary.

Compression is local to a replica, and no result depends on it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final
from weakref import WeakValueDictionary

import zstandard

DICTIONARY_BYTES: Final = 16 << 10
VALUE_BYTES: Final = range(48, 16 << 10)
"""The sizes of values that are worth compressing.

Smaller values gain nothing, and larger ones would take too long on the event loop.
"""
KEPT_SHARE_MAX: Final = 0.85
"""The largest ratio of compressed to original size at which a value is stored compressed."""
_PARAMETERS: Final = zstandard.ZstdCompressionParameters.from_level(
    1, format=zstandard.FORMAT_ZSTD1_MAGICLESS, write_dict_id=0, source_size=256, dict_size=DICTIONARY_BYTES
)


class Dictionary:
    """A zstd dictionary with its compressor and decompressor. It is freed with the last page that uses it."""

    __slots__ = ("__weakref__", "compress", "data", "decompress")

    def __init__(self, data: bytes) -> None:
        """Parses the dictionary. Raises ValueError if the bytes are not a valid dictionary."""
        self.data = data
        try:
            parsed = zstandard.ZstdCompressionDict(data, dict_type=zstandard.DICT_TYPE_FULLDICT)
            parsed.precompute_compress(compression_params=_PARAMETERS)
            self.compress = zstandard.ZstdCompressor(
                dict_data=parsed, compression_params=_PARAMETERS
            ).compress
            self.decompress = zstandard.ZstdDecompressor(parsed, format=_PARAMETERS.format).decompress
        except zstandard.ZstdError as error:
            raise ValueError(f"a dictionary is damaged: {error}") from None


_loaded: Final[WeakValueDictionary[bytes, Dictionary]] = WeakValueDictionary()


def load(data: bytes) -> Dictionary:
    """Returns the dictionary for these bytes, shared by all shards. Raises ValueError if it is damaged."""
    return _loaded.get(data) or _loaded.setdefault(data, Dictionary(data))


def train(values: Sequence[bytes]) -> Dictionary | None:
    """Trains a dictionary, or returns None if there are too few values. Call it off the event loop."""
    try:
        # Without `k` and `d`, zstd would train several times to find the best ones. `f` sizes its table.
        return Dictionary(
            zstandard.train_dictionary(DICTIONARY_BYTES, [*values], k=256, d=8, f=15).as_bytes()
        )
    except zstandard.ZstdError:
        return None
