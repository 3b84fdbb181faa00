"""Peer clusters and failovers.

- `operations`: this cluster's name and its peers
- `failover`, `backlog_comparison`, `access_comparison`: make another cluster the active one
- `failover_statistics`: reads the statistics for that, here and at peers
- `origin_comparison`: finds the cluster that has most of a lost one, after a forced failover
- `sharing_rights`: authorizes each name in a batch of settings from a peer
"""
