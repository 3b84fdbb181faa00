"""Injects faults into real clusters under load, and checks the guarantees given to clients.

See docs/internals/chaos.md.

- `run`: plays scenarios and checks the result.
- `scenarios`: the library of scenarios.
- `site`: the cluster and workload that a scenario acts on.
- `faults`: the faults that scenarios are made of.
- `cluster`, `forms`: the interface of a cluster under test, and its implementations.
- `workload`: the clients, their history and its checkers.
- `report`: the result as Markdown and HTML.
- `probes`, `waiting`: health probes and bounded waits.

The other modules support the tests in this folder.
"""
