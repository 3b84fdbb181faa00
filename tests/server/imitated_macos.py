"""`python -m tests.server.imitated_macos RECORD ARGUMENTS...` runs `magnetar` as if on macOS.

Python's Linux-only names are removed, /proc and /sys cannot be read, and `F_FULLFSYNC` exists. The
file RECORD gets a line `CALL PATH` for each sync and ioctl. Compiled libraries still use Linux.
"""

import errno
import fcntl
import os
import re
import resource
import runpy
import select
import selectors
import signal
import socket
import sys
import time

F_FULLFSYNC = 51
LINUX_ONLY = {
    os: "fdatasync|posix_f.*|POSIX_FADV_.*|O_(DIRECT|NOATIME|PATH|TMPFILE|LARGEFILE|RSYNC)|RWF_.*"
    "|sched_[gs]et(affinity|param|scheduler)|memfd_create|eventfd.*|timerfd.*|pidfd_open|pipe2"
    "|splice|copy_file_range|getrandom|.*xattr|[gs]etres[ug]id|unshare|setns|waitid",
    fcntl: "F_[GS]ETPIPE_SZ|F_.*SEAL.*|F_OFD_.*|F_[GS]ET(LEASE|SIG)|F_NOTIFY|FICLONE.*",
    socket: "TCP_(KEEPIDLE|USER_TIMEOUT|CORK|QUICKACK|DEFER_ACCEPT|INFO|CONGESTION)"
    "|SO_(PEERCRED|PASSCRED|BINDTODEVICE|MARK|PRIORITY|DOMAIN|PROTOCOL)|MSG_(MORE|FASTOPEN)"
    "|SOCK_(CLOEXEC|NONBLOCK)|AF_(NETLINK|PACKET)",
    signal: "SIG(RTMIN|RTMAX|PWR|POLL|CLD|STKFLT)|sigtimedwait|sigwaitinfo|pidfd_send_signal",
    resource: "prlimit|RUSAGE_THREAD|RLIMIT_(MSGQUEUE|NICE|RTPRIO|RTTIME|SIGPENDING)",
    select: "epoll|EPOLL.*",
    time: "CLOCK_(BOOTTIME|TAI)|pthread_getcpuclockid",
}
MISSING_FILES = ("/proc/", "/sys/", "/etc/machine-id")


def imitate(record_file: str) -> None:
    record = os.open(record_file, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    real_fcntl, real_fsync = fcntl.fcntl, os.fsync

    def note(call, file):
        descriptor = file if isinstance(file, int) else file.fileno()
        os.write(record, f"{call} {os.readlink(f'/proc/self/fd/{descriptor}')}\n".encode())

    def control(descriptor, command, *arguments):
        if command != F_FULLFSYNC:
            return real_fcntl(descriptor, command, *arguments)
        real_fsync(descriptor)
        note("F_FULLFSYNC", descriptor)
        return 0

    def audit(event, arguments):
        if event == "fcntl.ioctl":
            note("ioctl", arguments[0])
        elif event in ("open", "os.listdir", "os.scandir"):
            if str(arguments[0]).startswith(MISSING_FILES):
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])
        elif event == "ctypes.dlsym" and arguments[1] == "prctl":
            raise AttributeError("prctl")

    for module, pattern in LINUX_ONLY.items():
        for name in [name for name in vars(module) if re.fullmatch(pattern, name)]:
            delattr(module, name)
    selectors.DefaultSelector = selectors.PollSelector  # it was chosen before epoll was removed
    fcntl.F_FULLFSYNC, fcntl.fcntl = F_FULLFSYNC, control
    os.fsync = lambda descriptor: note("fsync", descriptor)
    sys.addaudithook(audit)


if __name__ == "__main__":
    imitate(sys.argv.pop(1))
    runpy.run_module("magnetar", run_name="__main__")
