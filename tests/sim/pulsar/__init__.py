"""Pulsar's protocol: chunks, batches by key and cumulative acknowledgements, under faults."""
