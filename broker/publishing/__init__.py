"""Takes a producer's batches into the log, and returns their receipts.

- `publishing`: validates, deduplicates and appends batches.
- `producer_session`: the broker's side of one producer.
- `producer_admission`: admits producers according to their access modes.
- `resends`: settles the receipts of duplicate batches.
- `delayed_intake`: passes delayed batches to the schedule.
- `publish_gate`: stops publishing after termination or above the backlog quota.
- `throttle`: enforces the publish rate.
- `storage_watch`: reports to producers why writes are blocked.
"""
