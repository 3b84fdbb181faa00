"""Rate limits for dispatching and subscribing. For publishing, see `publishing.throttle`.

- `rate`: token buckets for messages and bytes.
- `rate_queue`: serves several dispatchers in rotation under one rate limit.
- `tenant_quota`: applies a tenant's rates and storage limit to all its topics.
- `subscribe_rate`: limits how often each consumer connects.
- `byte_budget`: divides the memory for pending messages between tenants and topics.
"""
