"""Times each feature through each interface, beside its plain path, a peer and an earlier revision.

Modules, in reading order:

- `trial`: what a row is, and how one run of it is timed
- `catalog`: all rows, which come from one module per interface: `sdk_sending`, `sdk_receiving`,
  `administration`, `command_line`, `kafka`, `pulsar`, `amqp`, `across`, `mqtt`, `rocketmq`, `rest`
- `__main__`: runs the rows in interleaved rounds
- `systems`: starts the servers of a tree or a peer
- `runner`: runs each trial in a new process, with the SDK of the tree that is measured
- `report`: the tables, sorted by gap
"""
