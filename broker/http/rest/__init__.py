"""Administration over HTTP, with the paths, bodies and status codes of Pulsar's v2 REST API.

    request ─▶ api ─▶ serving ─▶ a Route's handler ─▶ broker.administration ─▶ the topic's owner

Routes are data: `routes` has the whole table, put together from one module a noun, and `openapi`
makes the documentation from it. Start reading at `route`. Handlers translate names and units;
every rule is that of the administration behind them.
"""
