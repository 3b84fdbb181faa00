"""nginx as a gRPC proxy in front of a broker, with its own files and port."""

import socket
import subprocess
import time
from pathlib import Path

from server.local.ports import LOOPBACK, free_port
from tests.programs import find, skip_for

START_LIMIT_S = 60.0
CONFIGURATION = """
daemon off;
# Otherwise root gives the folders to nobody, and a run in a user namespace cannot delete them.
user root;
worker_processes 1;
pid {folder}/nginx.pid;
error_log {folder}/error.log;
events {{}}
http {{
    access_log off;
    client_body_temp_path {folder}/body;
    proxy_temp_path {folder}/proxy;
    fastcgi_temp_path {folder}/fastcgi;
    uwsgi_temp_path {folder}/uwsgi;
    scgi_temp_path {folder}/scgi;
    server {{
        listen {host}:{port} http2;
        client_body_timeout {idle};
        location / {{
            grpc_pass grpc://{host}:{broker_port};
            grpc_read_timeout {idle};
            grpc_send_timeout {idle};
        }}
    }}
}}
"""


class Nginx:
    """A proxy with nginx's defaults, except that it closes streams that are inactive for `idle`."""

    def __init__(self, folder: Path, idle: str) -> None:
        self._program = find("nginx")
        if self._program is None:
            skip_for("nginx")
        self.port = free_port()
        self._folder = folder
        self._idle = idle
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, broker_port: int) -> None:
        self._folder.mkdir()
        configuration = self._folder / "nginx.conf"
        configuration.write_text(
            CONFIGURATION.format(
                folder=self._folder,
                host=LOOPBACK,
                port=self.port,
                idle=self._idle,
                broker_port=broker_port,
            )
        )
        assert self._program is not None
        self._process = subprocess.Popen(
            [self._program, "-p", str(self._folder), "-c", str(configuration)],
            stderr=subprocess.DEVNULL,
        )
        deadline_s = time.monotonic() + START_LIMIT_S
        while time.monotonic() < deadline_s:
            with socket.socket() as probe:
                if probe.connect_ex((LOOPBACK, self.port)) == 0:
                    return
            time.sleep(0.02)
        raise AssertionError((self._folder / "error.log").read_text())

    def stop(self) -> None:
        if self._process is not None:
            self._process.terminate()
            self._process.wait(START_LIMIT_S)
