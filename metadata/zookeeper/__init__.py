"""The metadata store on ZooKeeper, through the kazoo library.

Modules, in reading order:

- `store`: the session, its requests and its watches
- `kazoo_window`: limits the requests in flight, so that kazoo never blocks
- `kazoo_links`: shortens kazoo's connection timeouts, and retries its failures
- `kazoo_lookups`: resolves server names concurrently
- `kazoo_tls`: adds TLS to kazoo's connections
- `acls`: restricts access to the nodes of a running cluster
"""
