"""Stored messages.

- `dead_letters`: moves dead letters back
- `stored_messages`: reads messages without consuming them
- `places`: converts message ids and seek positions
"""
