"""An old, large cluster at the default settings, on ZooKeeper. `__main__` has the command.

- `servers`: runs the cluster that is stored in a folder
- `data`: writes the topics and ledgers once, and reads them all back
- `traffic`: the producers and consumers of the active topics
- `phases`: the failures and the backup
- `probe/`: measures inside the brokers
"""
