"""The commands that send and receive messages.

Only messages and results go to stdout.

- `produce`: `magnetar produce`.
- `lines`: reads files and pipes as messages.
- `line_checks`: warns about files that are probably split wrongly.
- `consume`, `pull`, `read`, `request`: the commands with those names.
- `subscribing`: the subscription options of `consume` and `pull`.
- `filters`: warns about likely mistakes in filters.
- `received`: formats received messages.
- `output`: writes to stdout, and tracks how much of a pipe was read.
- `dlq`: `magnetar dlq`.
- `peeking`: peeks at messages page by page.
- `perf`: `magnetar perf`.
- `load`: the load generator of `magnetar perf`.
"""
