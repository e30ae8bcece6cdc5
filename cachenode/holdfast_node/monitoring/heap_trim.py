"""Returns freed memory to the operating system, every 30 seconds and when memory is short.

glibc keeps free memory that lies between blocks in use. After a log had grown and was replaced by a snapshot,
130 to 170 MB of a node with a million keys were free and still resident. A lower M_MMAP_THRESHOLD, with which
each block is returned when it is freed, cost a fifth of all puts. malloc_trim
takes about 10 ms, in another thread. Other C libraries do not have it; there this does nothing.
"""

from __future__ import annotations

import asyncio
import ctypes

TRIM_EVERY_S = 30.0
STACK_BYTES = 1 << 20
LARGE_BYTES = 256 << 10
_LIBC = ctypes.CDLL(None)
_M_MMAP_THRESHOLD, _M_ARENA_MAX = -3, -8


class _Mallinfo(ctypes.Structure):
    _fields_ = (("before", ctypes.c_size_t * 8), ("fordblks", ctypes.c_size_t), ("keepcost", ctypes.c_size_t))


def make_threads_small() -> None:
    """Reduces the address space that each new thread reserves.

    Call this before any thread starts. Rlimits count the reservation, which is 72 MiB per thread by default.
    """
    if hasattr(_LIBC, "pthread_setattr_default_np"):  # this also applies to gRPC's threads
        attributes = (ctypes.c_uint64 * 16)()  # larger than any pthread_attr_t
        _LIBC.pthread_attr_init(attributes)
        _LIBC.pthread_attr_setstacksize(attributes, ctypes.c_size_t(STACK_BYTES))
        _LIBC.pthread_setattr_default_np(attributes)
    if hasattr(_LIBC, "malloc_trim"):
        _LIBC.mallopt(_M_ARENA_MAX, 1)


def map_large_blocks() -> None:
    """Makes glibc allocate large blocks with mmap instead of on the heap.

    This helps a process under an rlimit, which counts the gaps in the heap even after a trim.
    """
    if hasattr(_LIBC, "malloc_trim"):
        _LIBC.mallopt(_M_MMAP_THRESHOLD, LARGE_BYTES)


def free_bytes() -> int:
    """Returns the free bytes that glibc holds for later allocations, or 0 if unknown.

    The call visits every free block.
    """
    if not hasattr(_LIBC, "mallinfo2"):
        return 0
    _LIBC.mallinfo2.restype = _Mallinfo
    return int(_LIBC.mallinfo2().fordblks)


def trim_soon() -> None:
    """Starts returning free heap memory to the operating system, in another thread."""
    if hasattr(_LIBC, "malloc_trim"):
        asyncio.get_running_loop().run_in_executor(None, _LIBC.malloc_trim, 0)


async def trim_heap() -> None:
    """Trims the heap periodically until cancelled, if the C library has malloc_trim."""
    while hasattr(_LIBC, "malloc_trim"):
        await asyncio.sleep(TRIM_EVERY_S)
        trim_soon()
