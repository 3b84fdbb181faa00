"""The actions. Each module but `registry` is an area.

- `registry`: lists the actions.
- `messages`: producers, subscriptions and readers of one topic, whose state the steps share.
- `scenarios`: features that need a topic of their own.
- `resources`: creates, lists and deletes namespaces, topics and subscriptions.
- `policies`: sets, reads and removes policies, and checks their effects.
"""
