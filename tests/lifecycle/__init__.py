"""The lifecycle model test, which checks random operations on clusters against a reference model.

docs/internals/testing.md says how to run it and how to add a step.

- `runner`: chooses the steps of a seed, and reports a failure.
- `steps`: the operations of applications and operators.
- `world`: the sites, workers, producers and model that the steps act on.
- `model`: the messages that each subscription is owed, without I/O.
- `log_model`: the messages that retention and compaction keep, and those that must be gone.
- `checks`: compares backlogs and settings with the model.
- `reading`: compares what readers, searches and followers get with the model.
- `verdict`: violations, and waits for a condition.
- `sites`: clusters in this process, with restarts and backups.
- `restore_tool`: fills a new cluster from a backup, as `magnetar restore` does.
- `workers`: streams, pullers, handlers and patterns behind one interface.
- `followers`: readers and Kafka consumers that stay connected.
- `protocol_workers`: AMQP and MQTT consumers that stay connected.
- `command`, `mutants`, `mutant_catalog`: the commands.
"""
