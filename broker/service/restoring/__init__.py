"""Reads topics in a backup, and restores one into the running cluster (B7).

- `stored_state`: reads the state records of a backup's topics
- `expiry`: says what the policies and queues of a backup expire at once
- `plan`: finds a topic in a backup, and refuses what cannot be restored
- `coordinators`: the outcomes of transactions and the offsets of groups in a backup
- `positions`: maps the entries of the backup's ledgers to those of the new ones
- `state_copy`: adapts a partition's state records to its copy
- `partition_copy`: copies a partition to new ledgers
- `publication`: creates the restored topic's metadata, or removes what a failure has left
- `job`: runs these steps, and stores the progress
- `runner`: starts a restore, and cleans up after stopped brokers
"""
