"""Searches the messages of a topic by scanning them at the topic's owner.

A search is a series of short calls. Its state is in a page token that the client holds, so it needs
no memory at the broker, and it continues after a topic has moved or a broker has died.

Modules, in reading order:

- `values`: the requests and responses between brokers
- `topic_search`: visits the partitions and dead-letter topics in turn
- `page_token`: encodes the state of a search
- `partition_scan`: scans one partition's delayed messages and log
- `criteria`: decides whether a message matches
- `pace`: pauses searches, so that they do not delay publishing
"""
