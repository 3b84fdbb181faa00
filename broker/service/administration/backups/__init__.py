"""Backups, and what a restore leaves over.

- `operations`: starts, shows and cancels backups, and restores topics
- `unclaimed`: recovers or deletes ledgers that were left over after a metadata restore
- `original_ledgers`: copies the objects of a restored cluster's original for an adoption
"""
