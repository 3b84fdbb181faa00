"""Parsers for command-line values and the settings file.

An ambiguous value, such as `1M` for minutes or months, is refused.

- `words`: alternative spellings of commands, options and choices.
- `units`: values with a unit, such as `5s`.
- `times`: points in time and ages.
- `places`: positions in a topic.
- `settings_file`: the TOML file of `--config`.
- `definitions_file`: the files of RabbitMQ's definitions.
- `option_sources`: tells whether a value came from the command line, the environment or a file.
- `empty_names`: refuses an empty name, which would widen the target of a command.
- `host_names`: refuses an `--allowed-host` that no request can match.
- `option_order`: lets the connection options stand in any position.
- `bash_words`: makes bash completion work for words that contain `:` or `=`.
- `tables`: AMQP's arguments and headers.
"""
