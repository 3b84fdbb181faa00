"""The lifecycle model test: random days in the life of a cluster, judged by a reference model.

    runner.py    chooses the steps of a seed, and reports a failure
    steps/       what applications and operators do
    world.py     what the steps work on: sites, workers, producers and the model
    model.py     what each subscription is owed; no I/O
    checks.py    compares the clusters with the model
    sites.py     clusters in this process, with restarts and backups
    workers.py   streams, pullers, handlers and patterns behind one interface

docs/internals/testing.md says how to run it and how to add a step.
"""
