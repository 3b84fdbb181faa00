"""Lists open transactions and half messages, and ends them.

- `routed`: merges the lists of all brokers, and aborts a transaction
- `local`: one broker's transactions, and their findings
- `half_messages`: sends the calls on RocketMQ's half messages to their owners
"""
