"""Overloads a broker that has default settings and 1 GiB of memory.

`scenarios` has the loads, `trial` the checks that they share, `publishers` a client for each port,
and `slow_disk` the bookies' disk.
"""
