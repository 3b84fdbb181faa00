"""Rate limits: `rate` is the token bucket, `rate_queue` shares one between dispatchers, and
`subscribe_rate` has one for each consumer. Producers wait in `broker.publishing.throttle`."""
