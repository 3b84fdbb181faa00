"""Tenants, namespaces and policies.

- `limits`: the limits of tenants, and their usage
- `namespace_deletion`: deletes a namespace with its internal topics
"""
