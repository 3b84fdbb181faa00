"""Stored messages.

- `stored_messages`: reads messages without consuming them
- `places`: converts message ids and seek positions
"""
