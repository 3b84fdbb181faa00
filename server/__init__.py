"""Assembles the other packages into server processes, and orders their start and shutdown.

Only the command line imports this package. The servers' options are defined in
`magnetar.cli.operating.servers`.

Modules, in reading order:

- `parts`: starts each kind of server; `serve_standalone` shows a whole cluster
- `process`: the event loop, signals and exit of a process
- `configuration`: combines settings from flags, the environment and files
- `security`: builds TLS, access control and logins from options
- `advertised`: chooses the address that a process advertises
- `interfaces`: finds this machine's addresses
- `waiting`: waits for the metadata store at startup
- `logs`: configures logging
- `metadata_http`: the HTTP port of the metadata server
- `cluster_commands`: initializes and secures the metadata
- `tools`: maintenance commands that need no broker
"""
