"""Consumers, readers and pull consumers of one topic.

- `consuming`: the interface of all consumers.
- `consumer`: the consumer of one topic or partition.
- `consumer_options`: the options of a subscription.
- `consumer_link`: the stream, permits and requests that consumers and readers share.
- `receive_queue`, `keyed_queue`: prefetched messages, without I/O.
- `picked_view`: an entry from which the broker has filtered out messages.
- `acknowledgements`, `collecting`: groups of acknowledgements, and when they are sent.
- `returns`, `negative_acknowledgements`, `failed_keys`: negatively acknowledged messages.
- `acknowledgement_timeouts`, `acknowledgement_timer`: messages that are not acknowledged in time.
- `poison_guard`: isolation of messages that may have crashed a worker.
- `seeking`: seek requests.
- `intercepted_consumer`: a consumer that calls interceptors.
- `reader`: reading without a subscription.
- `pull`, `pull_log`: the pull consumer, and its calls to one partition.
"""
