"""The differential test beside Apache Pulsar, with its Java client and its REST API.

A step ends when the consumers hold every message that is due, and fails if that takes a minute.
After a difference, only Pulsar runs again.

- `subject`: chooses the steps of a seed, and runs them.
- `servers`: starts Pulsar.
- `java`, `Driver.java`: call the Java client from Python, in one JVM for all runs.
- `session`: the client and the names of one run.
- `subscriptions`: tracks which messages are due, so that a step can wait for them.
- `steps`: the actions, and the functions that choose their arguments.
- `mutants`: former faults that the test must find.
- `accepted.toml`: the differences that we accept. The manual's list is generated from it.
"""
