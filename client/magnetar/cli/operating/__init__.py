"""The commands that run, secure and check servers.

They import server code only when they run.

- `servers`: the commands that run servers; `cluster init`, `cluster rotate-key`, `cluster protect`.
- `option_groups`: declares options that several commands share.
- `access_options`: the access control options of servers.
- `tls_options`: the options of servers for TLS and for logging in to the metadata store.
- `store_options`: the options that name the object stores.
- `local`: `magnetar local`.
- `local_context`: the saved context of a local cluster.
- `log_tail`: prints and follows log files.
- `config`: `magnetar config show`.
- `doctor`: `magnetar doctor`.
- `backup`: `magnetar backup`, with `status` and `cancel`.
- `backup_store`: `magnetar backup list` and `verify`.
- `progress`: shows the progress of a long command.
- `cluster_tools`: `fsck`, `cluster health` and `cluster decommission`.
- `ledger_tools`: `magnetar ledger`.
- `offline_tools`: `bookie scan`, `metadata export` and `import`, and two tools of `cluster`.
- `restore_topic`: `magnetar backup restore-topic` and `restore-status`.
- `restore`: `magnetar restore`.
- `token`: `magnetar token`.
- `new_key`: generates the keys that sign tokens.
- `users`: `magnetar users`.
"""
