"""The `magnetar` command.

Heavy modules are imported only when a command runs, so that `--help` and completion are fast.

- `app`: the command tree, the global options and error reporting.
- `messaging`: the commands that send and receive messages.
- `admin`: `magnetar admin`.
- `operating`: the commands that run, secure and check servers.
- `contexts`: `magnetar context`.
- `saved_contexts`: the contexts file, and the choice of context.
- `credentials`: the global authentication options.
- `options`: options that several commands share.
- `parsing`: parsers for option values and the settings file.
- `connected`: the client of one command, with hints for misspelt topics.
- `formats`: the output format options.
- `printing`: prints tables, records, JSON and YAML.
- `terminal`: escapes control characters in the output.
- `completion`: shell completion of names.
- `plugins`: commands added by other distributions.
- `server_packages`: makes the server packages importable.
"""
