"""Runs a command that locks its pid file: `python hold_pid_file.py FILE GUARD COMMAND...`.

A POSIX lock survives `exec`, is not inherited by children, and ends with its process. GUARD is the
descriptor of the lock that keeps other commands out until they can find this process.
"""

import os
import sys

if __name__ == "__main__":
    file, guard, *command = sys.argv[1:]
    descriptor = os.open(file, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
    os.pwrite(descriptor, b"%d\n" % os.getpid(), 0)
    os.lockf(descriptor, os.F_TLOCK, 0)
    os.set_inheritable(descriptor, True)
    os.close(int(guard))
    os.execv(command[0], command)
