"""The interfaces for time, sockets and disks, and the system calls that clients need.

Protocol code takes a `Clock`, a `Network`, a `Disk` and a `random.Random` as arguments, so that the
simulator can pass deterministic ones. The servers' real sockets and disks are in `serverlib`.

- `clock`: the `Clock` interface and the system clock.
- `network`: the `Network` interface and addresses.
- `host_names`: the names under which a port without a login may be reached.
- `pem`: reads certificates and private keys.
- `disk`: the `Disk` interface.
- `allocator`: keeps freed memory for the next large frames.
- `file_sync`: makes files and folders durable.
- `small_files`: finds, reads and creates the files that hold settings, keys and credentials.
- `openid`: HTTP requests to an identity provider.
"""

from magnetar.runtime.clock import Clock, SystemClock
from magnetar.runtime.disk import AppendFile, Disk
from magnetar.runtime.network import Address, FrameLink, Listener, Network

__all__ = [
    "Address",
    "AppendFile",
    "Clock",
    "Disk",
    "FrameLink",
    "Listener",
    "Network",
    "SystemClock",
]
