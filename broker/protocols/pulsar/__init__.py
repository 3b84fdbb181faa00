"""Pulsar's binary protocol. `proto/broker/protocols/pulsar/commands.proto` has its commands.

The codec, without I/O:

- `frames`: splits a byte stream into commands, and encodes them.
- `message_ids`: converts message ids and bitmaps.
- `inbound`: turns a producer's batch into the batch of an entry.
- `outbound`: turns a delivered entry into the batches for a consumer.
- `runs`: encodes a run of entries once for all consumers, and reads acknowledged ids as columns.
- `sent_chunks`: finds the chunks of a message that is to be redelivered.
- `erased_batches`: remembers the batches that were renumbered after an erasure.
- `errors`: chooses Pulsar's code for an error.

The sessions:

- `handler`: opens the port.
- `connection`: reads a client's commands, and passes each to its session.
- `client`: what the sessions of a connection share: responses, tasks and flow control.
- `login`: authenticates a connection, and asks for new credentials before they expire.
- `lookups`: finds partitions, owners and the topics of a namespace.
- `topic_watches`: tells pattern consumers about new and deleted topics.
- `producers`, `consumers`: the producers and consumers of a connection.
- `batch_parts`: chooses how a part of a batch is sent, and what its acknowledgement covers.
- `index_support`: finds out whether a consumer acknowledges by batch index.
- `unsent`: keeps the messages of a split batch until their consumer has permits.
- `schemas`: the schemas of topics.
- `prefixes`: removes Confluent's prefix for a consumer that has a schema.
- `transactions`: the requests to a transaction coordinator.
"""
