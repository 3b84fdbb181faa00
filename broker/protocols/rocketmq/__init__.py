"""RocketMQ 5's gRPC protocol. Any broker serves any topic, through `broker.service.gateway`.

- `handler`: the port.
- `service`: authenticates a call, reads its request, and writes its response.
- `caller`: the identity of a call, and the names of its topic and consumer group.
- `routes`: tells clients where to send their requests.
- `producing`: sends and recalls messages, and ends transactions.
- `consuming`: receives and settles messages.
- `dead_letter_queues`: the topics behind `%DLQ%GROUP`.
- `renewals`: renews the leases of push consumers.
- `telemetry`: each client's stream, which carries its settings.
- `check_back`: asks producers about undecided half messages.
- `conversion`: converts messages and times.
- `handles`: transaction ids and recall handles.
- `errors`: status codes.
"""
