"""Tests with the clients and test suites of other projects: `make test-interop`."""
