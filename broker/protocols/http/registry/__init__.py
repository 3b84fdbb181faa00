"""Confluent's schema registry API, at /registry/TENANT/NAMESPACE. See `broker.schemas.confluent`.

- `serving`: matches a request to its route, authorizes it, and converts errors to responses.
- `routes`: the calls.
- `call`: parses the path, query and body of a request.
"""
