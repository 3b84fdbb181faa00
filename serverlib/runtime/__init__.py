"""The sockets, disks and object stores of servers, which the simulator replaces.

- `tcp`: framed connections over TCP.
- `ports`: opens listening sockets, and explains why a port cannot be opened.
- `tls`: the TLS configuration of a server, reloaded when its certificate changes.
- `tls_server`: a port that accepts both TLS and plain connections.
- `file_disk`: a `Disk` backed by a real folder.
- `folder_changes`: the order of the calls that create, replace and delete a file durably.
- `append_layout`, `direct_writes`: arrange appends as whole sectors, and write them durably.
- `file_reads`: reads files without blocking the event loop.
- `object_store`: the `ObjectStore` interface.
- `folder_store`: an `ObjectStore` backed by a real folder.
- `s3_store`: an `ObjectStore` backed by an S3-compatible bucket.
- `s3_keys`: finds the access keys for a bucket.
- `cycles`: frees a server's closed topics and connections without the garbage collector.
- `log_throttle`: limits repeated log messages.
"""
