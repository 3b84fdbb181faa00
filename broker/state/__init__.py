"""A topic's durable state apart from its messages, and the format in which it is stored.

`state_records` defines the records of the state ledger, encoded with `record_fields`. The other
modules hold the state in memory, without I/O. Each subscription has a `cursor` (acknowledged
messages), `redelivery` (failed messages) and `suspects` (messages of lost consumers). Each topic
has `deduplication`, `producer_access` and `schedule_positions`.
"""
