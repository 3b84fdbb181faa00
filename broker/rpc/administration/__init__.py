"""Administration over gRPC.

- `service`: the `Admin` service, which runs each call as an administration request
- `tenant_calls`, `topic_calls`, `permission_calls`, `access_calls`, `cluster_calls`,
  `unclaimed_calls`: translate messages for `broker.administration`
- `balance_calls`, `operation_calls`: the server and client sides of calls between brokers
- `peers`: forwards calls to other brokers
"""
