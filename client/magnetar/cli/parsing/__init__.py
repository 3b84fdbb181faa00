"""Parsers for command-line values and the settings file.

Ambiguous values are refused.

- `words`: alternative spellings of commands, options and choices.
- `units`: values with a unit, such as `5s`.
- `times`: points in time and ages.
- `places`: positions in a topic.
- `settings_file`: the TOML file of `--config`.
- `option_sources`: finds out where an option's value was set.
- `bash_words`: rejoins the words that bash splits for completion.
"""
