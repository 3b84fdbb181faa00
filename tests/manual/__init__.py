"""The promises of the manual, and their tests."""
