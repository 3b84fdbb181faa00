"""The commands of `magnetar` that run servers and their tools.

`magnetar.cli.command_table` loads them by name, also for `magnetar --help` in an installation that
lacks the servers' libraries. So a command imports the other server code only when it runs, after
`require_libraries`.

- `tree`: the list of these commands
- `servers`: the commands that run servers; `cluster init`, `cluster rotate-key`, `cluster protect`
- `access_options`: the access control options of servers
- `tls_options`: the options of servers for TLS and for logging in to the metadata store
- `store_options`: the options that name the object stores
- `config`: `magnetar config show`
- `users`: `magnetar users`
- `local`: `magnetar local`
- `local_context`: the saved context of a local cluster
- `log_tail`: prints and follows log files
- `cluster_tools`: `fsck`, `cluster health`, `cluster targets` and `cluster decommission`
- `upgrade`: `magnetar cluster upgrade`
- `ledger_tools`: `magnetar ledger`
- `offline_tools`: `bookie scan`, `metadata export` and `import`, and two tools of `cluster`
- `backup`: `magnetar backup`, with `status` and `cancel`
- `backup_store`: `magnetar backup list` and `verify`
- `restore_topic`: `magnetar backup restore-topic` and `restore-status`
- `restore`: `magnetar restore`
"""
