"""Tunes the C library's memory allocator for a process that handles large frames."""

from functools import cache
from typing import Final

_BLOCK_BYTES: Final = 8 << 20


@cache
def keep_freed_memory() -> None:
    """Let glibc keep up to 16 MiB of freed memory, instead of returning it to the kernel at once.

    Otherwise most frames land in new pages, at the cost of a page fault per 4 KiB. glibc keeps
    twice the size of the largest block that was freed; see M_MMAP_THRESHOLD in mallopt(3). This
    has no effect on other allocators, or if the user has set glibc's thresholds.
    """
    bytes(_BLOCK_BYTES)


def return_freed_memory() -> None:
    """Let glibc return the free pages between its blocks to the kernel. Others do so themselves."""
    import ctypes  # only servers need it

    if (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)) is not None:
        trim(0)
