"""Transactions: publishes, acknowledgements and offsets in many topics that take effect together.

A transaction belongs to one of its namespace's internal topics, whose owner is its coordinator. The
coordinator stores the participants and one decision, and repeats that to each participant until it
is durable there. `broker.api.transactions` has the types.

- `requests`: the operations of clients.
- `context`: what the coordinators and participants of a broker share.
- `coordinator`: begins, times out, decides and finishes transactions.
- `transactional_ids`: fences the earlier instances of a Kafka producer.
- `store`: the transactions and transactional ids that a coordinator's records add up to.
- `router`: sends the steps of a transaction to the owners of its topics.
- `participant`: a topic's part in transactions.
- `acknowledgements`: keeps acknowledgements pending, and then applies or releases them.
"""
