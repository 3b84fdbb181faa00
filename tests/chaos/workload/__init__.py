"""The `clients`, the `history` of what they were told, and the `checkers` that judge it."""
