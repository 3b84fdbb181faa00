"""Tests of malformed input and invalid commands against real nodes."""
