"""RabbitMQ's management API, at /api. A virtual host is a namespace.

- `serving`: matches a request to its route, authorizes it, and converts errors to responses.
- `routes`: the table of all routes, and the calls that are refused.
- `route`: a route, and the authorized call that its handler gets.
- `bodies`: reads the body of an authorized request.
- `listing`: filters, sorts and pages lists, and selects their columns.
- `virtual_hosts`, `queues`, `exchanges`, `bindings`, `messages`, `policies`, `connections`,
  `users`, `permissions`, `definitions`, `cluster`, `health`: the handlers.
"""
