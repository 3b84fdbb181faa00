"""`magnetar cluster upgrade`, which moves the servers of one host to the release that runs it.

Modules, in reading order:

- `host`: the steps of an upgrade
- `units`: reads and restarts the systemd units of brokers and bookies
- `start_check`: finds out, as a server's user, whether the server would start
- `program`: links the units' program to this release, and back
- `turns`: lets one server of the cluster restart at a time, when the others can spare it
"""
