"""Runs the same steps against another system and Magnetar, and compares what a client sees.

- `subject`: what a test of one system provides.
- `actions`: lists the actions that a step can name.
- `standalone`: starts Magnetar.
- `differences`: compares observations, and reads the list of accepted differences.
- `shrinking`: removes the steps that a difference does not need.
- `recordings`: stores steps with the other system's observations, for `make test`.
- `losses`: keeps an accepted difference from hiding a lost message.
- `command`: runs seeds, records findings and tries mutants.
- `kafka`: the test beside Apache Kafka.
- `rabbitmq`: the test beside RabbitMQ.
- `mosquitto`: the test beside Mosquitto.
- `pulsar`: the test beside Apache Pulsar.
"""
