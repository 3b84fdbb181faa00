"""The interfaces for time, sockets and disks, and their real implementations.

Protocol code takes a `Clock`, a `Network`, a `Disk` and a `random.Random` as arguments, so that the
simulator can pass deterministic ones.

- `clock`: the `Clock` interface and the system clock.
- `network`: the `Network` interface and addresses.
- `tcp`: framed connections over TCP.
- `ports`: opens listening sockets, and explains why a port cannot be opened.
- `tls`: the TLS configuration of a server, reloaded when its certificate changes.
- `tls_server`: a port that accepts both TLS and plain connections.
- `pem`: reads certificates and private keys.
- `disk`: the `Disk` interface.
- `allocator`: keeps freed memory for the next large frames.
- `cycles`: frees a server's closed topics and connections without the garbage collector.
- `file_disk`: a `Disk` backed by a real folder.
- `file_reads`: reads files without blocking the event loop.
- `object_store`: the `ObjectStore` interface.
- `folder_store`: an `ObjectStore` backed by a real folder.
- `s3_store`: an `ObjectStore` backed by an S3-compatible bucket.
- `s3_keys`: finds the access keys for a bucket.
- `file_sync`: makes files and folders durable.
- `small_files`: reads the files that hold settings, keys and credentials.
- `openid`: HTTP requests to an identity provider.
- `recent`: a set that forgets each name after a fixed time.
- `log_throttle`: limits repeated log messages.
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
