"""Measures Magnetar beside Kafka, Pulsar, RabbitMQ and its own last release, on one machine.

Modules, in reading order:

- `workloads`: the list of workloads
- `__main__`: starts all systems, warms them up, and runs interleaved rounds
- `measure`: runs one workload on one system
- `counters`: the files that a measurement shares with its clients
- `clients`: the producers and consumers
- `bottleneck`: finds what limits a run
- `servers`: starts each system on loopback, and creates its topics
- `report`: the results as JSON and as tables
- `jobs`: a program of its own, which compares a worker with Celery
"""
