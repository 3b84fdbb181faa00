"""Subscriptions: their cursors, their consumers and the options that those share.

Start at `subscription`. `acknowledging` makes acknowledgements durable, and `absences` keeps the
messages of a consumer that may reconnect. `agreement` decides who may set the filter and the
options, while `expected_consumers` are away. `backlog_expiry` and `backlog` skip messages.
`dead_letter_recovery` finishes the dead-lettering of an earlier owner. Delivery is the job of
`broker.dispatch`.
"""
