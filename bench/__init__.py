"""Benchmarks of Magnetar. docs/performance.md has the results.

`bench.features` times each feature, and `bench.peers` compares Magnetar with other systems.
`bench.rows` lists the benchmarks of failures and of large sizes, which `bench.__main__` runs.
"""
