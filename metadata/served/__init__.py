"""The embedded store, served over TCP. Start reading at `client`."""
