"""The promises of the concepts and tutorials."""

PROMISES = {}
