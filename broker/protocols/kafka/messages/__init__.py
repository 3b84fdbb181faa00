"""The requests and responses, for the versions in `broker.protocols.kafka.apis`.

- `cluster`, `records`, `topics`, `groups`, `consumers`, `commits`, `transactions`, `users`: the
  messages by subject.
"""
