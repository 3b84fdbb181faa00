"""The HTTP server and the metrics that all server processes share."""
