"""The programs that load a system. A peer and Magnetar's port for it get the same one.

- `java`: one JVM with the Java clients of Pulsar, Kafka and RabbitMQ
- `sdk`: a process of Magnetar's SDK for each role
- `rabbitmq`: pika on asyncio, for the benchmarks that need no fast client
"""
