"""Producers, which take a message from `send` to the broker's receipt.

- `producer`: the producer of one topic or partition, and its connection.
- `producer_core`: ordering, resending and limits, without I/O.
- `batch`: one batch, from its first message to its receipt.
- `send_options`: validation of the options of a message.
- `ticket`: the awaitable result of `send`.
- `failures`: errors that the application has not seen yet.
- `topic_schedule`: cancelling and rescheduling delayed messages.
- `partitioned_producer`: the producer of a partitioned topic.
- `routing`: the choice of a message's partition.
- `partitioned_tickets`: tickets that span several partitions.
- `intercepted_producer`: producers that call interceptors.
- `producer_cache`: open producers for requests and replies.
"""
