"""The resize workload: a keyed topic grows and shrinks under faults, at one or two sites."""
