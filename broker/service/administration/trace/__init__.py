"""Reports the state of one message.

- `routed`: asks the owner of its topic, and searches the dead-letter topics
- `local`: its bookies, peers and subscriptions
- `features`: its groups and MQTT sessions, and where exchanges may have sent it
- `causes`: the states of a message that is out of a backlog
- `exchanges`: finds those copies
"""
