"""Appends producers' batches to the log, and returns a receipt for each batch.

- `publishing`: opens and closes producers, and connects the parts below.
- `host`: what they need of their topic.
- `producer_session`, `producer`: one producer as its handler sees it, and as the parts below do.
- `batch`: the one object for a batch, from its arrival to its receipt.
- `appending`: the path of every batch.
- `batch_checks`: verifies a batch, and finds the reasons to refuse it.
- `decisions`: handles delayed, transactional, duplicate, throttled and restricted batches.
- `backpressure`: the topic's credit, and the producers that must wait.
- `turn`: what all topics share within a turn of the event loop.
- `own_producer`: batches and stores messages that a broker publishes on behalf of its clients.
- `producer_admission`: decides which producers may connect, such as only one exclusive producer.
- `resends`: answers a batch with used sequence ids, with the original's message ids or an error.
- `originals`: reads the stored batches with those ids.
- `comparison`: decides which messages are repeats.
- `duplicates`: counts the repeats.
- `unordered_ids`: deduplicates producers whose sequence ids do not always increase.
- `renumbering`: notices that such a producer numbers its messages anew.
- `strict_ids`: checks the sequence numbers of idempotent producers.
- `strict_producers`: describes the idempotent producers that a topic knows.
- `message_policies`: checks the encryption and the delay of new messages
- `delayed_intake`: stores batches that are to be delivered at a later time.
- `replacements`, `key_versions`: let a named delayed message replace those in other partitions.
- `publish_gate`: stops publishing if the topic is terminated or exceeds its backlog quota.
- `throttle`: enforces the publish rate limit.
- `storage_watch`: tells producers why their writes are blocked.
"""
