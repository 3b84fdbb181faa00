"""The HTTP protocol handler: health checks, metrics, the REST API and the console.

Modules, in reading order:

- `server`: the HTTP server and its status pages
- `credentials`: authenticates requests, and checks access to the status and metrics pages
- `rest`: the REST API for administration
- `registry`: Confluent's schema registry API
- `rabbitmq`: RabbitMQ's management API
- `console`: the web console
- `statuses`: the status code of each error
- `metrics`: the broker-wide metrics
- `topic_metrics`: metrics by namespace, topic, subscription and peer cluster
- `lag_metrics`: the lag of subscriptions, queues and groups
- `dispatch_metrics`: metrics about in-flight and waiting messages
- `offload_metrics`: metrics about offloading
- `pulsar_metrics`: the metrics under Pulsar's names
"""
