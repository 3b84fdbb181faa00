"""Assembles the other packages into server processes, and starts and stops their components in
order.

No other package imports this one. The command line loads `server.commands` by name.

Modules, in reading order:

- `commands`: the commands that run servers and their tools, with their options
- `parts`: starts a broker or a standalone server; read `serve_standalone` first for an overview
- `storage_parts`: starts a bookie or a metadata server
- `process`: the event loop, signals and exit of a process
- `garbage_collection`: when a process collects garbage
- `memory_limit`: the default memory budget, from the limit of the container
- `configuration`: combines settings from flags, the environment and files
- `security`: builds TLS, access control and logins from options
- `object_stores`: opens the stores for offloading and backups from options
- `advertised`: chooses the address that a process advertises
- `interfaces`: finds this machine's addresses
- `folder_identity`: detects that a standalone's folder was put back from a copy
- `waiting`: waits for the metadata store at startup
- `metadata_http`: the HTTP port of the metadata server
- `cluster_commands`: the commands that initialize the metadata and set its ACLs
- `local`: clusters of processes on one machine
- `tools`: maintenance commands that need no broker
- `upgrade`: moves the systemd units of a host to a new release
"""
