"""A deterministic simulator that runs a whole cluster in one thread, on virtual time.

One seed determines a run. `python -m tests.sim.run` runs seeds, and `python -m tests.sim.mutants`
checks that they find known defects. Start reading at `world`.

- `world`, `worlds`, `cluster_world`, `log_world`, and the folders: a run's phases, by workload.
- `loop`, `clock`, `network`, `disk`, `store`, `memory_index`: the simulated machines.
- `objects`: the object store, its faults and the checks of offloading.
- `backups`: backups under faults, and their restore into a new cluster.
- `recreated_topic`: late writes to a topic that was deleted and recreated.
- `processes`, `broker_process`, `log_owner`, `forwarder`: the real code on those machines.
- `client_process`, `keyed_consumer`, `mortal_worker`, `messages`: the clients.
- `operator_tools`, `schedule_operator`, `balancing`: administrative activity.
- `config`, `faults`, `disk_faults`, `metadata_faults`: the choice and injection of faults.
- `history`, `trace`, `rare_states`: the records of a run.
- `audit`, `values`, `checkers`, `dump` and the `*_watch` modules: the invariant checks.
- `run`, `mutants`, `mutant_catalog`: the commands.
"""
