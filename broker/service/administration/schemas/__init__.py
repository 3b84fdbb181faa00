"""Schemas.

- `operations`: lists the schemas of all namespaces, and shows, compares and uploads their versions
- `subjects`: the changes of Confluent's schema registry
"""
