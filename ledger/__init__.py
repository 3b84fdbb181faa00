"""The replication protocol: a topic is a chain of ledgers, each replicated on bookies.

It guarantees that an acknowledged entry stays readable, that all readers see the same entries, and
that they agree on where a ledger ends. The rules that the code cites (R1, M1 and so on) are in
docs/protocol.md.

The protocol, as state machines and functions without I/O:

- ``quorum``: ensemble size, write quorum and ack quorum
- ``distribution``: which bookies store an entry, and how many must be fenced
- ``ack_tracker``: acknowledgements and the last add confirmed (LAC)
- ``writer``: the writer of a ledger
- ``ensemble_change``: metadata updates for ensemble changes and closing
- ``recovery``: ledger recovery
- ``reader``: reads a range of entries
- ``stripe_sizer``, ``read_sizer``: fit stripes and striped reads to the sizes of the entries
- ``placement``: chooses the bookies for an ensemble
- ``invariant``: asserts the protocol's rules

The asyncio layer that runs them:

- ``driver``: creates, opens, recovers and deletes ledgers
- ``writer_handle``, ``recovery_attempt``, ``range_reader``: run the state machines
- ``outbox``: sends the adds of all writers together
- ``copy_sender``: collects the copies beyond the ack quorum
- ``ledger_record``: reads and writes ledger metadata, with retries
- ``fresh_id``: allocates ledger ids
- ``open_writers``: pauses the confirmations of all writers, for a backup
- ``health``: quarantines failed bookies
- ``read_health``: remembers slow bookies, and limits speculative reads
- ``overload``: retries adds to overloaded bookies
- ``limits``: settings

Connections to bookies:

- ``wire``, ``handshake``: the frames and the authentication
- ``entry_group``: several entries in one add
- ``record_header``: the header with which a bookie stores an add
- ``add_frames``: the frames that carry many adds
- ``bookie_client``, ``framed_client``: the client interface and its implementation
- ``bookie_link``: the connection to one bookie

The logs of a topic:

- ``position``, ``log_entry``, ``log_positions``: entries and their positions
- ``topic_record``: updates the topic's metadata, for as long as this broker owns the topic
- ``append``: an entry that waits to be stored
- ``chain``: rolls over from one ledger to the next
- ``next_ledger``: creates a busy chain's next ledger early
- ``managed_log``: stores the messages, like Pulsar's managed ledger
- ``state_log``: stores the topic's state, such as consumers' acknowledgements
- ``state_snapshot``, ``state_tail``: a snapshot in that log, and the search for the last one
- ``schedule_log``, ``schedule_runs``: store the delayed messages
- ``compacted_store``: stores the compacted messages
- ``retained_store``: stores the retained MQTT messages
- ``spill_store``: stores what does not fit into the memory of a temporary queue
- ``run_writer``: writes a ledger of sorted delayed, compacted, retained or spilled messages
- ``whole_writer``: writes a ledger from a backup
- ``offloaded_ledgers``: moves closed ledgers to an object store
- ``moved_ledgers``: finds the objects that a restored or outdated record does not name
- ``doomed_ledgers``: deletes the ledgers that were removed from a topic
- ``erasure_call``: asks a bookie to erase the deleted ledgers from its files
- ``load_admission``: admits the loads of topics by their work
- ``warm_start``: prepares a broker to take over a topic quickly

The subpackage ``repair`` re-replicates ledgers, ``offload`` stores them as objects, and ``backup``
copies a whole cluster.
"""
