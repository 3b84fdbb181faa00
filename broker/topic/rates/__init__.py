"""Rate limits for dispatching and subscribing. For publishing, see `publishing.throttle`.

- `rate`: token buckets for messages and bytes.
- `rate_queue`: lets several dispatchers take turns under one rate limit.
- `subscribe_rate`: limits how often each consumer connects.
- `byte_budget`: divides the memory for pending messages between tenants and topics.
"""
