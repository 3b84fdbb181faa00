"""The other clusters, called peers, with which this cluster replicates topics.

- `directory`: this cluster's name and the list of its peers.
- `links`: connections to the peers.
- `sharing`: synchronizes tenants, namespaces and policies with the peers.
"""
