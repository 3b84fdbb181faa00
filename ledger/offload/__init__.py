"""Ledgers as objects in an object store. The rules (O1 and so on) are in docs/protocol.md.

- ``layout``: the format of an object, without I/O
- ``transfer``: uploads, reads and verifies one object
- ``cache``: the blocks that readers share, within one memory budget
- ``waiting``: how long a read waits for the store
- ``reader``: reads the entries of an offloaded ledger
- ``store``: the cluster's objects, their keys, and the marker that identifies the store
- ``failures``: a store's errors, with and without the details that only operators get
- ``generations``: which objects a restored cluster may delete
- ``search``: finds a ledger's object without a topic's record
- ``missing``: the objects that topics name, and that the sweeps do not find
- ``survey``: compares the objects with the topics
- ``original``: compares the objects of a restored cluster's original with the backup
- ``cleaner``: deletes the objects that no topic needs
- ``limits``: settings
"""
