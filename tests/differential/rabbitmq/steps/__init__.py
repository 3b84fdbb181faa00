"""The actions. Each returns what the server responded, and the session adds what followed.

- `registry`: the list of actions, and the choices that they share.
- `queues`: declarations with all arguments, purges and deletions.
- `exchanges`: exchanges and bindings.
- `policies`: policies and operator policies.
- `publishing`: single messages, bursts and transactions.
- `consuming`: consumers, outcomes, and clients that stall or die.
- `scenarios`: longer sequences with queues of their own.
"""
