"""Creates, lists, watches and deletes topics.

- `topic_catalog`: creates, grows and lists topics.
- `topic_lifecycle`: terminates, truncates and deletes a topic at its owner.
- `topic_deletion`: the steps of a deletion, and resuming them.
- `topic_subscriptions`: gives each partition the subscriptions of its topic.
- `topic_watches`: the clients that watch which topics exist.
- `namespace_watch`: reads one watched namespace, and notifies its watchers.
- `topic_pattern`: regular expressions for topic names.
"""
