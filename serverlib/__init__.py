"""The HTTP server, metrics and setting aliases that all server processes share.

Modules, in reading order:

- `http_server`: opens the HTTP port for operators, with or without TLS
- `origin_check`: refuses browser requests that come from other web sites
- `operator_pages`: the index page and `/metrics`
- `metric_table`: the names and help texts of metrics
- `histogram`: a histogram that is fast enough to update for every message
- `setting_aliases`: the former names of renamed settings
"""
