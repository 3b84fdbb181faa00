"""A standalone Magnetar with access control, from any source tree."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.peers.servers import start_server
from magnetar.runtime.network import Address
from server.local.commands import READY, magnetar
from server.local.ports import LOOPBACK, free_port
from tests.broker.access.guarded import KEY, SECRET
from tests.differential.subject import Server

SUPERUSER = "root"
TOKEN = f"token:{KEY.sign({'sub': SUPERUSER})}"


@contextmanager
def running_magnetar(
    protocol: str, folder: Path, tree: Path, *, flags: Sequence[str] = ()
) -> Iterator[Server]:
    folder.mkdir()
    port, http_port = free_port(), free_port()
    command = magnetar(
        *("standalone", f"--data={folder}/data", "--port=0", f"--http-port={http_port}"),
        *(f"--{protocol}-port={port}", "--access-control=enforce", "--token-key=env:CLUSTER_KEY"),
        f"--superuser={SUPERUSER}",
        "--set=groups.initial_rebalance_delay_s=0",
        "--set=maintenance_interval_s=1",
        *flags,
    )
    # Without PYTHONSAFEPATH, the packages of the working directory would come first.
    variables = {
        "PYTHONPATH": f"{tree}:{tree}/client",
        "PYTHONSAFEPATH": "1",
        "CLUSTER_KEY": SECRET,
    }
    with ExitStack() as stack:
        child = start_server(stack, folder / "magnetar.log", command, variables)
        child.wait_until_ready(READY, 120)
        yield Server(Address(LOOPBACK, port), SUPERUSER, TOKEN, http_port=http_port)
