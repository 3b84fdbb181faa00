"""Consumers and readers of several topics, of a pattern's topics, or of a topic's partitions.

In this package, a link is the consumer or reader of a single topic or partition.

- `multi_topic_consumer`: the consumer, which wraps one consumer for each topic and partition.
- `multi_topic_reader`: the reader of a partitioned topic.
- `topic_choice`: parses topic lists and patterns.
- `own_dead_letters`: excludes a subscription's dead-letter topics from its pattern.
- `topic_members`: opens and closes links as topics are created and deleted.
- `merged_receive`: receives from the links in turn.
- `prefetch_limiter`: limits the prefetched messages of all links together.
- `stored_subscription`: calls that concern the subscription as a whole.
"""
