"""The `magnetar` command.

Heavy modules are imported only when a command runs, so that `--help` and completion are fast.

- `app`: the command tree, the global options and error reporting.
- `command_table`: loads the commands that run servers and their tools, by name.
- `messaging`: the commands that send and receive messages.
- `admin`: `magnetar admin`.
- `operating`: `magnetar doctor` and `magnetar token`.
- `resources`: `magnetar export` and `magnetar apply`.
- `from_kafka`: `magnetar from-kafka`, which checks a move from Kafka.
- `contexts`: `magnetar context`, which saves a cluster's URL and credentials under a name.
- `saved_contexts`: reads and writes the file of saved contexts, and applies the chosen one.
- `credentials`: the global authentication options.
- `new_password`: reads the password that a command is to set.
- `options`: options that several commands share.
- `logs`: the text and JSON logs of servers and workers.
- `parsing`: parsers for option values and the settings file.
- `connected`: creates a command's client, and suggests corrections for misspelt topic names.
- `help_pages`: groups the commands in `--help`, and hides the usual variables.
- `usage_hints`: adds hints to usage errors.
- `formats`: the output format options.
- `yaml_writing`: quotes the text that other YAML tools would misread.
- `printing`: prints tables, records, JSON and YAML.
- `terminal`: escapes control characters in the output.
- `completion`: shell completion of names, such as topic names.
- `server_packages`: puts the server code on the import path, and checks its libraries.
"""
