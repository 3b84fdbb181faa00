"""MQTT 3.1, 3.1.1 and 5, over TCP or WebSocket on one port. `broker.features.mqtt` has the rules.

- `handler`: the port.
- `connection`: one client's packets, its credit and its keep-alive.
- `read_ahead`: finds the pings behind packets that must wait.
- `login`: the user name, which also chooses the topic.
- `websocket`: the handshake and the frames around the packets.
- `packets`: turns packets into events, and events into packets.
- `allowed_reasons`: the reason codes that each packet may have.
- `aliases`: the topic aliases of a connection, in both directions.
- `queue_filters`: the filters that begin with `$queue/`.
- `fields`: the data types and properties of packets.
"""
