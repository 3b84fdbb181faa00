"""The metadata store on ZooKeeper, through the kazoo library.

Modules, in reading order:

- `store`: the session, its requests and its watches
- `kazoo_window`: limits the requests in flight, and passes responses to the event loop
- `batches`: sends concurrent reads, or concurrent writes, as one request
- `kazoo_batches`: makes kazoo send and receive many requests per system call
- `kazoo_requests`: starts the most frequent requests cheaply, and adds `multiRead` to kazoo
- `kazoo_links`: makes kazoo give up on a dead server sooner, and reconnect after any error
- `kazoo_lookups`: resolves server names concurrently
- `kazoo_tls`: adds TLS to kazoo's connections
- `acls`: sets the ZooKeeper ACLs of all the cluster's nodes
"""
