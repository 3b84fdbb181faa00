"""The ways to run a cluster. Each module is a `cluster.Form`; `local` is what two share."""
