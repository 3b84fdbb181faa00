"""The cluster's metadata: small versioned records, ephemeral nodes, sessions and watches.

A record changes only by compare-and-set. Every path and every stored format is defined in one
place, and formats have versions. Other packages use the typed repositories instead of raw nodes.

The store, in reading order:

- `store`: the `MetadataStore` interface
- `zookeeper`: its implementation on ZooKeeper
- `embedded`: its implementation inside one process
- `served`: the embedded store, served to other processes
- `open`: opens a store by its URL
- `cas`: writes that survive a lost response
- `paths`: the path of every node
- `records`: the JSON format of every value

Repositories:

- `ledgers`: the ensembles and state of each ledger
- `topics`: the owner and ledgers of each topic
- `topic_nodes`: protects a recreated topic from stale writes
- `ledger_pages`: the oldest ledgers of topics that have very many
- `partitioned_topics`: the number of partitions of each topic
- `subscriptions`: subscriptions that cover several partitions or topics
- `operations`: unfinished operations on all partitions of a topic
- `scheduled_topics`: the topics that have delayed messages
- `topic_generations`: signals changes of a namespace's topics
- `tenants`: tenants, namespaces and policies
- `revoked_tokens`: the ids of revoked tokens
- `cluster`: the cluster's id and key
- `bookies`, `brokers`: the running processes
- `peers`: the clusters at other sites
- `deletion_marks`: deletions that peers must not undo
- `replication_lag`: each broker's replication backlog

Upgrades, backups and security:

- `levels`: the formats that all running processes can read
- `held_level`: stores the level of the last old broker
- `bookie_marks`: detects that a disk or the metadata was restored
- `restorations`: the ledger ids that restored metadata may lack
- `unclaimed_ledgers`: ledgers that exist only on bookies
- `credentials`: logins for the metadata store
- `key_rotation`: replaces the cluster key

Helpers:

- `registration`: the ephemeral nodes of running processes
- `directory`: a cached view of registrations
- `callbacks`: lists of callbacks and watches
- `tree`: the in-memory tree of nodes
- `rocks`: the RocksDB wrapper
- `shutdown`: stops a process although the store is unreachable
- `limits`: the settings of the metadata server
"""
