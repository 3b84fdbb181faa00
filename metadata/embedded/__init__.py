"""The metadata store inside one process.

Modules, in reading order:

- `store`: the store and its sessions
- `rocks_backend`: keeps the store durable in RocksDB
"""
