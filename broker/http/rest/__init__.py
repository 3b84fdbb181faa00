"""Administration over HTTP, with the paths, bodies and status codes of Pulsar's v2 REST API.

Routes are data. Their handlers only translate names and units for `broker.administration`.

Modules, in reading order:

- `route`: the types of a route and of a call
- `routes`: the table of all routes
- `api`: adds the API to the HTTP server, and loads it on first use
- `serving`: matches, parses and runs a request
- `path_parts`, `fields`, `models`: validate paths, queries and bodies
- `refusals`, `unsupported`: convert errors to responses
- `clusters`, `tenants`, `topics`, `subscriptions`, `backlogs`, `schedule`, `dead_letters`,
  `permissions`, `access`, `policies`, `fixed_policies`, `processes`: the routes, by subject
- `pulsar_policies`, `quotas`, `statistics`, `messages`, `urls`: convert to Pulsar's formats
- `paging`: splits long lists
- `openapi`: generates the OpenAPI document
"""
