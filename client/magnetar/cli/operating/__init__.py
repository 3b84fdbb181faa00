"""The commands that run, secure and check servers.

They import server code only when they run.

- `servers`: the server commands, and `cluster init`, `rotate-key` and `protect`.
- `option_groups`: declares options that several commands share.
- `access_options`: the access control options of servers.
- `tls_options`: the TLS and metadata login options of servers.
- `config`: `magnetar config show`.
- `cluster_tools`: `fsck`, `cluster health` and `cluster decommission`.
- `ledger_tools`: `magnetar ledger`.
- `offline_tools`: `bookie scan`, `metadata export` and `metadata import`.
- `token`: `magnetar token`.
- `new_key`: generates signing keys.
- `users`: `magnetar users`.
"""
