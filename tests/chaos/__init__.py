"""Breaks real clusters under load, and checks that what clients were told holds.

`run` plays `scenarios` at a `site`: a `cluster` in one of the `forms`, with a `workload`. The
scenarios are made of `faults`. `report` writes the result. See docs/internals/chaos.md.
"""
