"""Tenants, namespaces and policies.

- `operations`: tenants, and the policies of all levels
- `namespace_creation`: creates a namespace with its settings
- `limits`: the limits of tenants, and their usage
- `namespace_deletion`: deletes a namespace with its internal topics
"""
