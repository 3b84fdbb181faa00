"""Serves AMQP 0-9-1 to RabbitMQ's clients. A virtual host is a namespace.

- `handler`: the port.
- `connection`: reads a client's frames, and opens and closes its channels.
- `client`: what a connection's channels share: the socket, the login and the exclusive queues.
- `login`: the handshake.
- `channel`: dispatches a channel's methods, and runs its transactions.
- `declarations`: the methods for exchanges, queues and bindings.
- `publishing`: assembles and routes messages, and confirms them.
- `consuming`: consumers, prefetch limits and acknowledgements.
- `pending_outcomes`: the queues that a commit or a close has to wait for.
- `methods`: the frames, without I/O.
- `errors`: reply codes.
"""
