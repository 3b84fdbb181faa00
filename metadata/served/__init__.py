"""The embedded store, served to other processes over TCP.

Modules, in reading order:

- `client`: a session that reconnects by itself
- `link`: one connection of a client
- `server`: accepts connections and executes requests
- `login`: password authentication for both sides
- `wire`: the frame format
"""
