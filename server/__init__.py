"""The mains: puts the rooms together into processes, and is imported by none of them.

Start reading at `parts.serve_standalone`, which shows all parts of a cluster on one screen; what
the `magnetar` command offers of them is in `magnetar.cli.operating.servers`. Guards the order of
start and shutdown.
"""
