"""The differential test beside Apache Kafka.

It sends single requests, so that no client hides an error by a retry. Kafka parses what our codec
writes, and our codec what Kafka writes, so each run also checks the codec.

- `subject`: chooses the steps of a seed, and runs them.
- `servers`: starts Kafka.
- `session`: the connections and the state of one run.
- `steps`: the actions, and the functions that choose their arguments.
- `mutants`: former faults that the test must find.
- `accepted.toml`: the differences that we accept. The manual's list is generated from it.
"""
