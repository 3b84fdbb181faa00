"""The requests and responses, for the versions in `broker.protocols.kafka.apis`.

- `cluster`, `records`, `topics`, `groups`, `consumers`, `commits`, `transactions`, `users`, `acls`,
  `quotas`, `maintenance`, `inspection`: the messages by subject.
"""
