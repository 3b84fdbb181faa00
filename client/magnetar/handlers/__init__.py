"""Message handlers, and requests that wait for a reply.

- `handling`: the client's methods for handlers and requests.
- `listeners`: starts and stops all handlers of a client.
- `listener`: runs one handler on one subscription.
- `adaptive_prefetch`, `handler_speed`: fit a shared subscription's prefetch to the handler's speed.
- `key_queues`: keeps messages with the same key in order.
- `sigterm`: stops the handlers gracefully on SIGTERM.
- `verdicts`: the exceptions by which a handler rejects a message or delays its retry.
- `requests`: sends requests and replies.
- `inbox`: matches replies to their requests.
"""
