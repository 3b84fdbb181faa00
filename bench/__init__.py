"""Benchmarks of Magnetar, compared with a bare data path on the same disk.

Absolute figures vary on a shared machine. The ratio to a baseline that ran in the same minute shows
what safety costs. Start reading at `bench.rows`, which lists the benchmarks, then at
`bench.__main__`. docs/performance.md has the results.
"""
