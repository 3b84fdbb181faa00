"""Schemas.

- `operations`: lists the schemas of all namespaces, and shows, compares and uploads their versions
"""
