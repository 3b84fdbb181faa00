"""A client without credentials. It prints, as JSON, what each port of a machine answers."""

import asyncio
import json
import logging
import random
import re
import socket
import sys
from http.client import HTTPConnection

import grpc
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from grpc_health.v1 import health_pb2
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException

from ledger.framed_client import FramedBookieClient
from ledger.wire import ReadRequest, Status
from magnetar import Client
from magnetar.entry import Formats
from magnetar.errors import Unauthorized
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from magnetar.wire import admin_pb2, broker_pb2, messaging_pb2
from metadata.cluster import CLUSTER_KEY_BYTES, ClusterKeys
from serverlib.runtime.tcp import TcpNetwork

LIMIT_S = 20
REFUSED = "refused"
WORDS = ("conf", "cons", "dirs", "dump", "envi", "mntr", "ruok", "srvr", "stat", "wchc", "wchp")
TOPIC = "persistent://public/default/greetings"
FIELDS = {
    "topic": TOPIC,
    "namespace": "public/default",
    "subscription": "check",
    "list_brokers": True,
    "entry_formats": Formats.ALL,
}
PAGES = ("/", "/healthz", "/readyz", "/metrics")
BOOKIE = [("GET", path) for path in (*PAGES, "/v1/bookie")] + [
    ("POST", f"/v1/bookie/{action}") for action in ("gc", "read-only", "accept-loss")
]
BROKER = [
    ("GET", path)
    for path in (
        *PAGES, "/status.html", "/v1/broker", "/docs", "/openapi.json", "/console/",
        "/console/topics", "/api/overview", "/api/queues", "/registry/public/default/subjects",
    )
]  # fmt: skip


def ask_http(host: str, port: int, requests: list[tuple[str, str]]) -> dict[str, str]:
    answers = {}
    for method, path in requests:
        connection = HTTPConnection(host, port, timeout=LIMIT_S)
        body = None if method == "GET" else "{}"
        connection.request(method, path, body, {"Content-Type": "application/json"})
        response = connection.getresponse()
        is_refused = response.status == 401 or "sign" in response.getheader("Location", "")
        text = f"{response.status} {response.read(200).decode(errors='replace')}"
        answers[f"{method} {path}"] = REFUSED if is_refused else text
        connection.close()
    return answers


def rest_routes(host: str) -> list[tuple[str, str]]:
    connection = HTTPConnection(host, 8080, timeout=LIMIT_S)
    connection.request("GET", "/openapi.json")
    names = dict(domain="persistent", tenant="public", namespace="default", topic="greetings")
    return [
        (method.upper(), re.sub(r"{(.*?)}", lambda found: names.get(found[1], "1"), path))
        for path, methods in json.load(connection.getresponse())["paths"].items()
        for method in methods
    ]


def filled(request: Message) -> Message:
    """Make a request valid enough to reach the check of its credentials."""
    for field in request.DESCRIPTOR.fields:
        if field.name in ("open", "consumer") and field.message_type:
            filled(getattr(request, field.name)).SetInParent()
        elif field.name == "lookups":
            filled(request.lookups.add())
        elif isinstance(value := FIELDS.get(field.name), type(getattr(request, field.name))):
            setattr(request, field.name, value)
    return request


def ask_grpc(host: str) -> dict[str, str]:
    answers = {}
    with grpc.insecure_channel(f"{host}:6650") as channel:
        for module in (broker_pb2, admin_pb2, messaging_pb2, health_pb2):
            for service in module.DESCRIPTOR.services_by_name.values():
                for method in service.methods:
                    if method.name != "Multiplex":  # only carries other calls, as in `ask_with_sdk`
                        answers[f"{service.name}.{method.name}"] = _call(channel, method)
    return answers


def _call(channel: grpc.Channel, method: MethodDescriptor) -> str:
    request = filled(GetMessageClass(method.input_type)()).SerializeToString()
    path = f"/{method.containing_service.full_name}/{method.name}"
    call = channel.stream_stream(path)(iter([request]), timeout=LIMIT_S)
    try:
        text = str(GetMessageClass(method.output_type).FromString(next(call)))
    except grpc.RpcError as error:
        if error.code() is grpc.StatusCode.UNIMPLEMENTED or "not implemented" in error.details():
            return REFUSED
        text = error.details()
    call.cancel()
    return REFUSED if "authentication is required" in text else text


async def ask_with_sdk(host: str) -> dict[str, str]:
    answers = {}
    async with Client(f"magnetar://{host}:6650") as client:
        for name, begin in (
            ("produce", lambda: client.create_producer(TOPIC)),
            ("subscribe", lambda: client.subscribe(TOPIC, "check")),
        ):
            try:
                answers[name] = repr(await begin())
            except Unauthorized:
                answers[name] = REFUSED
    return answers


def ask_zookeeper(host: str) -> dict[str, str]:
    answers = {}
    for word in WORDS:
        with socket.create_connection((host, 2181), LIMIT_S) as connection:
            connection.sendall(word.encode())
            text = connection.recv(4096).decode()
        answers[word] = REFUSED if "not in the whitelist" in text else text
    for call, path in (
        ("get_children", "/"),
        ("get", "/zookeeper/config"),
        ("get", "/cluster"),
        ("get", "/magnetar/cluster"),
        ("create", "/stranger"),
    ):
        client = KazooClient(f"{host}:2181")
        client.start(LIMIT_S)
        try:
            answers[f"{call} {path}"] = repr(getattr(client, f"{call}_async")(path).get(LIMIT_S))
        except KazooException as error:
            is_missing = type(error).__name__ == "NoNodeError"
            answers[f"{call} {path}"] = "missing" if is_missing else REFUSED
        client.stop()
        client.close()
    return answers


async def ask_bookie(host: str) -> dict[str, str]:
    keys, address = ClusterKeys(bytes(CLUSTER_KEY_BYTES)), Address(host, 3181)
    client = FramedBookieClient(
        TcpNetwork(), lambda _: address, keys, SystemClock(), random.Random(1)
    )
    reply = await client.read(f"bookie{host[-1]}", ReadRequest(1, 0, 1, 1024))
    await client.close()
    return {"read": REFUSED if reply.status is Status.UNKNOWN else reply.status.name}


if __name__ == "__main__":
    logging.disable()
    machine = sys.argv[1]
    ports = {
        2181: ask_zookeeper(machine),
        3181: asyncio.run(ask_bookie(machine)),
        6650: ask_grpc(machine) | asyncio.run(ask_with_sdk(machine)),
        8000: ask_http(machine, 8000, BOOKIE),
        8080: ask_http(machine, 8080, BROKER + rest_routes(machine)),
    }
    print(json.dumps(ports))
