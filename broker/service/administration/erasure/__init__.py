"""Erases deleted ledgers from the bookies' files and the object store, on request (R28).

- `operations`: starts an erasure at this broker, and reports its outcome
- `steps`: the steps of one erasure, and the conditions of its success
- `pending`: finishes the deletions that brokers have begun
- `copies`: names the places that an erasure does not reach
- `dead_letter_topics`: finds the topics that may have dead letters of a deleted topic
"""
