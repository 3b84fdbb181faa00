"""Which topics exist: created, listed, watched, and ended.

`topic_catalog` creates and lists them, `topic_lifecycle` terminates, truncates and deletes them.
`namespace_watch` tells clients which topics come and go. `topic_subscriptions` gives a partition
the subscriptions of its topic.
"""
