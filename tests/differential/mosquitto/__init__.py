"""The differential test beside Mosquitto.

After each step it compares all that has reached any client.

- `subject`: starts Mosquitto, chooses the steps of a seed, and runs them.
- `packets`: encodes the packets of a client, and their properties.
- `peer`: one client, which records what the server sends.
- `session`: the clients of one run, and the wait for the end of a step.
- `steps`: the actions, and the functions that choose their arguments.
- `mutants`: former faults that the test must find.
- `accepted.toml`: the differences that we accept. The manual's list is generated from it.
"""
