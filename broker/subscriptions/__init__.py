"""What a subscription is: its position, its consumers and the options they agreed on.

Start at `subscription`. `acknowledging` makes acknowledgements durable, `absences` keeps the
messages of a consumer that may reconnect, `backlog_expiry` and `backlog` give up messages that
nobody asks for, and `dead_letter_recovery` finds dead letters that an earlier owner left.
How messages reach
the consumers is the job of `broker.dispatch`.
"""
