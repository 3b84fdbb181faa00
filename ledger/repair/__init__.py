"""Restores missing copies of ledgers (R18). A record names a new bookie only once that has its
entries.

`plan` decides without I/O what a ledger needs, from the `roster` of bookies. `copying` checks and
fills single copies, and `repairer` carries out the plan. Any number of processes may repair the
same ledger at once; `bookie.repair` decides who does, and when.
"""
