"""Rate limits for dispatching and subscribing. The publish rate is in `publishing.throttle`.

- `rate`: token buckets for messages and bytes.
- `rate_queue`: shares one rate among several dispatchers.
- `subscribe_rate`: limits how often each consumer connects.
"""
