"""The broker: topics, subscriptions, dispatch, ownership, and the gRPC and HTTP handlers.

A broker makes three guarantees. It sends a receipt only for a batch that the ack quorum (Qa) of
bookies has stored. It never redelivers an acknowledged message, and never skips an unacknowledged
one. It never lets a client read a ledger of another topic.

Modules, in reading order:

- `api`, `group_api`, `transaction_api`, `half_message_api`: the requests and responses,
  independent of any protocol.
- `internal_topics`: the names of the topics that brokers keep for themselves.
- `broker`: the methods that protocol handlers call.
- `offset_requests`: those for clients that read by offset and form consumer groups.
- `transaction_requests`: those for transactions.
- `exchange_requests`: those for exchanges, queues and bindings.
- `mqtt_requests`, `mqtt_link`: those of MQTT clients, and their way to the topic's owner.
- `topic_locator`: finds the owner of a topic, and opens the topic.
- `topic_loader`: claims and recovers a topic.
- `leaders`: names the leader of a partition for Kafka's clients and for transactions.
- `offset_mirror`: copies the offsets of consumer groups to their partitions.
- `offsets_topic`: publishes them to `__consumer_offsets`, for Kafka's monitoring tools.
- `transaction_router`: carries the steps of transactions between brokers.
- `context`: the dependencies that a broker is given.
- `parts`: creates and connects the components.
- `runner`: starts and stops the components.
- `maintenance`: periodic work on the loaded topics.
- `redrives`: republishes dead letters at a client's request.
- `node`: a complete broker process.
- `protocol_handler`: the interface of a protocol handler.
- `grpc_tls`: TLS for the handlers that serve gRPC.
- `settings`: every limit and timeout.
- `request_limits`: limits on names, properties and error texts.
- `health`, `lag_report`: the broker's health and its replication lag.
- `meters`, `traffic`: counters for metrics and load balancing.
- `checksummed_text`: the encoding of ack ids and other handles that clients send back.
- `on_done`: turns a completion callback into an awaitable.

Subpackages (each may import only the ones below it):

- `http`, `rpc`: the handlers for HTTP, including the web console, and for gRPC.
- `protocols`: the handlers for the clients of other systems.
- `administration`: the operations of the admin API, including search and trace.
- `gateway`: publishes to and consumes from any topic, for clients that know only this broker.
- `exchanges`: routes messages, and reaches the queues of any broker.
- `doctor`: the rules that turn statistics into findings.
- `monitoring`: recent rates, and the sizes and backlogs of unloaded topics.
- `balance`: moves topics between brokers.
- `catalog`: creates, lists, watches and deletes topics.
- `ownership`: decides which broker serves a topic.
- `topic`: one loaded topic.
- `mqtt`: MQTT's sessions, subscriptions and retained messages.
- `replication`: copies topics to other clusters.
- `transactions`: commits publishes, acknowledgements and offsets together.
- `queues`: the rules of queues, and the coordinator of a namespace's exchanges.
- `forwarding`: publishes dead letters, and republishes them on request.
- `publishing`: stores the batches of producers.
- `pulling`: serves consumers that pull messages.
- `fetching`: serves clients that read by offset.
- `groups`: consumer groups and their committed offsets.
- `schedule`: keeps delayed messages until they are due.
- `compaction`: keeps the latest message of each key.
- `subscriptions`: cursors, consumers and their options.
- `dispatch`: delivers messages to consumers.
- `log`: writes and reads a topic's messages in ledgers.
- `state`: stores a topic's cursors and deduplication state.
- `schemas`: the schema registry.
- `access`: authentication and authorization.
- `peers`: connects to other clusters, and shares settings with them.
- `rates`: rate limits.
- `routing`: exchanges, queues and bindings as values.
- `selector`: message filters.
"""
