"""`magnetar export` and `magnetar apply`, which keep a cluster's resources in a file.

- `commands`: the two commands, and what they print.
- `yaml_file`: reads a file with the line of each value, and writes one.
- `requests`: gets an export or a plan from the brokers, in pages.
- `applying`: makes the planned calls.
"""
