"""Slows a bookie's syncs to the bytes per second in the file `disk-rate` beside its data folder.

Each read takes the seconds in the file `FOLDER.read-delay` longer, while that exists.
"""

import fcntl
import os
import sys
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path


def install(rate_file):
    unsynced_bytes = Counter()
    real_sync = os.fdatasync

    def counted(real_write):
        def write(descriptor, *arguments):
            written_bytes = real_write(descriptor, *arguments)
            unsynced_bytes[descriptor] += written_bytes
            if fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_DSYNC:
                wait_for_disk(descriptor)
            return written_bytes

        return write

    def wait_for_disk(descriptor):
        size_bytes = unsynced_bytes.pop(descriptor, 0)
        with suppress(FileNotFoundError, ValueError):
            time.sleep(size_bytes / float(rate_file.read_text()))

    def sync(descriptor):
        wait_for_disk(descriptor)
        real_sync(descriptor)

    os.pwrite = counted(os.pwrite)
    os.pwritev = counted(os.pwritev)
    os.fdatasync = sync


def delay_reads(delay_file):
    def delayed(real_read):
        def read(*arguments):
            with suppress(FileNotFoundError, ValueError):
                delay_s = float(delay_file.read_text())
                if any(arguments[3:]):  # RWF_NOWAIT, which some builds of Python lack
                    raise BlockingIOError
                time.sleep(delay_s)
            return real_read(*arguments)

        return read

    os.pread = delayed(os.pread)
    os.preadv = delayed(os.preadv)


if sys.orig_argv[1:4] == ["-m", "magnetar", "bookie"]:
    folder = Path(sys.orig_argv[sys.orig_argv.index("--data") + 1])
    install(folder.with_name("disk-rate"))
    delay_reads(folder.with_suffix(".read-delay"))
