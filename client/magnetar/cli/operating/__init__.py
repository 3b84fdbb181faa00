"""The operators' commands that need no server code. The others are in `server.commands`.

- `doctor`: `magnetar doctor`.
- `token`: `magnetar token`.
- `new_key`: generates the keys that sign tokens.
- `option_groups`: declares options that several commands share.
- `progress`: shows the progress of a long command.
"""
