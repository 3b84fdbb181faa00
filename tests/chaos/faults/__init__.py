"""Faults as context managers. Each proves that it took effect, and heals when the block ends."""
