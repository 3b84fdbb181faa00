"""The ways to run a cluster. Each module is a `cluster.Form`, and `local` is shared code."""
