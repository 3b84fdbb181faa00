"""Schedule keys: the names under which delayed messages replace each other (N1 to N3).

- `naming`: reads and checks the keys of a batch, and makes versions.
- `admission`: holds a batch until the messages that it replaces are known.
- `requests`: finds a message by its key.

The index of the keys is part of the memtables and the sorted runs (`runs.keys`).
"""
