"""Runs a client's program to its end."""

import os

from bench.peers.servers import run_tool


def complete(*command: str, **variables: str) -> None:
    assert run_tool(["timeout", "100", *command], os.environ | variables) == "complete\n"
