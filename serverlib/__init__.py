"""The HTTP server, metrics and setting aliases that all server processes share.

Modules, in reading order:

- `http_server`: opens the HTTP port for operators, with or without TLS
- `origin_check`: refuses browser requests from other sites
- `operator_pages`: the index page and `/metrics`
- `metric_table`: the names and help texts of metrics
- `histogram`: a fast histogram
- `setting_aliases`: the former keys of renamed settings
"""
