"""What `bench.loading` and `bench.used_topics` share: a cluster with many topics, on ZooKeeper.

- `servers`: runs the cluster that is stored in a folder
- `traffic`: the producers and consumers of the active topics
- `probe/`: measures inside the brokers
"""
