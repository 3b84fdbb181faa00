"""Our own programs for Pulsar's Java and Go clients, with one scenario for each feature."""
