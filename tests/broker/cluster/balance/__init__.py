"""Moving topics between live brokers."""
