"""Subscriptions: their cursors, their consumers and the settings that those consumers share.

Delivery itself is in `broker.dispatch`.

- `subscription`: one subscription, which holds the other parts together.
- `view`: the interface through which those parts use the subscription.
- `acknowledging`: applies acknowledgements and makes them durable.
- `start`: chooses the start position of a new subscription.
- `agreement`: decides which consumer may set the filter and the options.
- `subscription_filter`, `subscription_options`: the stored filter and options.
- `absences`: keeps the messages of a consumer that may reconnect.
- `expected_consumers`: counts the consumers that may reconnect.
- `backlog`: skips, clears or expires the backlog on request.
- `backlog_expiry`: applies the time to live to an idle backlog.
- `dead_letter_recovery`: finishes the dead-lettering of an earlier owner.
- `bounds`: detects and logs the limits that a subscription reaches.
- `subscription_report`: builds a subscription's statistics.
- `broadcast_groups`: the names of broadcast groups and their members.
- `by_name`: a topic's subscriptions by name.
"""
