"""The library that brokers and bookies share. Their main functions are in `server`.

Modules, in reading order:

- `runtime`: real sockets, TLS, disks and object stores
- `http_server`: opens the HTTP port for operators, with or without TLS
- `origin_check`: refuses browser requests that come from other web sites
- `operator_pages`: the index page and `/metrics`
- `metric_table`: the names and help texts of metrics
- `loop_turns`: measures the longest turn of the event loop
- `in_turns`: splits a long loop into short turns of the event loop
- `retries`: repeats a call that failed
- `throttle`: limits a rate
- `background_work`: schedules audits and scans, so that clients come first
- `next_turn`: runs many callbacks in the next turn, for the cost of one
- `json_values`: counts the values of a JSON text before it is parsed
- `histogram`: a histogram that is fast enough to update for every message
- `pending_futures`: lets many requests wait for the work that began before them
"""
