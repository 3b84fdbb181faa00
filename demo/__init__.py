"""A demonstration that a local cluster loses no messages when its processes are killed.

It publishes one message for each flight that left New York in 2013, keyed by the aircraft's tail
number. Meanwhile it adds a bookie, and kills a bookie and the topic's owner broker. It then reads
the topic from the start, and checks that every acknowledged message was stored once and in order.
The processes come from `server.local`.

- ``__main__``: the command line
- ``flights``: downloads and parses the data set
- ``stream``: publishes, consumes, kills and reads back
- ``steps``: creates the tenant, adds the bookie, and checks each printed claim
- ``comparison``: counts lost, duplicated and reordered messages
- ``report``: prints and saves the result
- ``playground``: a cluster with sample traffic, for `make playground`
- ``playground_clients``: its programs that use the clients of MQTT, Kafka and RabbitMQ
"""
