"""`magnetar from-kafka`, which prepares, checks and finishes a copy that MirrorMaker makes.

- `commands`: the three commands. They import confluent-kafka only when they run.
- `move`: what each command checks and changes.
- `configs`: a topic's configs during the copy and after it.
- `comparison`: compares a partition with its copy, and translates offsets.
- `cluster`: the calls to either cluster, through Kafka's protocol.
- `files`: the settings of a client, and the saved progress of the comparison.
"""
