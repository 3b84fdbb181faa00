"""Backups under faults (B1 to B5).

- `watch`: starts backups, and checks that each listed one is whole.
- `restored`: restores one into a new cluster.
- `original`: checks which objects of the original that cluster would delete.
- `cluster`, `transactions`: compare that cluster with the history of their workload.
"""
