"""Helpers for event loops, tasks, threads and forked processes.

- `closable`: the base class of objects that `async with` closes.
- `opening`: a coroutine wrapper that reports a forgotten `await`.
- `together`: runs coroutines concurrently and waits for all of them to end.
- `shared_calls`: lets concurrent callers share one call.
- `batched_calls`: sends the requests of concurrent callers in one call.
- `shielded`: lets work continue when its caller is cancelled.
- `soft_limit`: limits concurrent work, but not beyond a time.
- `cancellations`: tells whether the current task is being cancelled.
- `waiters`: lets tasks wait until another task wakes them.
- `after_fork`: makes gRPC work in forked processes.
- `real_threads`: starts operating-system threads even if gevent has patched `threading`.
"""
