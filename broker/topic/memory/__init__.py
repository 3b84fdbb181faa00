"""The memory budget of a broker.

- `budget`: divides `memory_budget_bytes` between the uses of memory.
- `share`: one use's part of the budget, and the account of one topic or connection in it.
- `writes`: the share for writes, which shrinks while bookies are slow.
- `read_ahead`: limits the entries that all subscriptions have read but not delivered.
"""
