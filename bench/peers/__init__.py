"""Measures Magnetar beside Kafka, Pulsar, RabbitMQ and its own last release, on one machine.

Modules, in reading order:

- `workloads`: the list of workloads
- `__main__`: starts all systems, warms them up, and runs interleaved rounds
- `measure`: runs one workload on one system
- `load`: the producer and consumer processes, which are the same for all systems
- `clients`: one adapter for each system's usual Python client
- `servers`: starts each system on loopback, and creates its topics
- `report`: the results as JSON, tables and a chart
- `queues`: a program of its own, which compares a standalone with one node of RabbitMQ
"""
