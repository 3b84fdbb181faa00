"""Transactions: publishes, acknowledgements and offsets in many topics that take effect together.

A transaction belongs to one of its namespace's internal topics, whose owner is its coordinator. The
coordinator stores the participants and one decision, and repeats that to each participant until it
is durable there.

- `api`: what clients, coordinators and participants say to each other.
- `requests`: authorizes the requests of clients, at any broker.
- `router`: carries the steps of transactions to the owners of their topics.
- `feature`: plugs the coordinator and the participant into a topic.
- `context`: what the coordinators and participants of a broker share.
- `coordinator`: begins, times out, decides and finishes transactions.
- `store`, `records`: what a coordinator stores.
- `transactional_ids`: fences the earlier instances of a Kafka producer.
- `participant`: a topic's part in transactions.
- `acknowledgements`: keeps acknowledgements pending, and then applies or releases them.
"""
