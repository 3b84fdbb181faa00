"""Ports for clusters that are started side by side."""

import socket
import subprocess
import sys

from server.local.ports import HIGHEST, LOOPBACK, LOWEST, free_port


def test_no_port_is_given_twice() -> None:
    ports = [free_port() for _ in range(200)]

    assert len(set(ports)) == len(ports)
    assert all(LOWEST <= port < HIGHEST for port in ports)


def test_ports_do_not_use_up_the_file_descriptors() -> None:
    program = "from server.local.ports import free_port\nfor _ in range(1500): free_port()"

    subprocess.run(
        ["sh", "-c", 'ulimit -n 1024; "$@"', "-", sys.executable, "-c", program], check=True
    )


def test_a_port_given_can_be_listened_on() -> None:
    with socket.create_server((LOOPBACK, free_port())) as server:
        assert server.getsockname()[0] == LOOPBACK
