"""The differential test beside RabbitMQ.

After each step it compares all that has reached any client, and the depth of each queue.

A client cannot tell when all effects of a step have arrived. Magnetar's run therefore waits for
what RabbitMQ showed. If they differ, RabbitMQ runs again and waits for what Magnetar showed.

- `subject`: starts RabbitMQ, chooses the steps of a seed, and runs them.
- `peer`: one connection, which records what the server sends.
- `session`: the virtual host and the connections of one run.
- `steps`: the actions, and the functions that choose their arguments.
- `mutants`: former faults that the test must find.
- `accepted.toml`: the differences that we accept. The manual's list is generated from it.
"""
