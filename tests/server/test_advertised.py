"""The address that a process advertises."""

import ipaddress
import logging
from pathlib import Path

import ifaddr
import pytest

from magnetar.errors import InvalidArgument
from magnetar.runtime.network import Address
from server import interfaces
from server.advertised import (
    advertised_address,
    listening_host,
    named_listeners,
    protocol_listeners,
    warn_if_loopback,
)
from server.interfaces import own_host


def of_this_machine(*, ipv6: bool) -> str:
    return "2001:db8::7" if ipv6 else "192.0.2.7"


def test_one_interface_needs_no_other_address() -> None:
    assert advertised_address("127.0.0.1", "", of_this_machine) is None


@pytest.mark.parametrize(
    ("host", "advertised", "expected"),
    [
        ("0.0.0.0", "", Address("192.0.2.7", 0)),
        ("::", "", Address("2001:db8::7", 0)),
        ("127.0.0.1", "0.0.0.0:6650", Address("192.0.2.7", 6650)),
    ],
)
def test_no_client_is_sent_to_all_interfaces(
    host: str, advertised: str, expected: Address, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.INFO):
        assert advertised_address(host, advertised, of_this_machine) == expected
    assert f"so {expected.host} is advertised; set --advertised to use another" in caplog.text


@pytest.mark.parametrize(
    ("advertised", "expected"),
    [
        ("broker1:17000", Address("broker1", 17000)),
        ("broker1", Address("broker1", 0)),
        ("[2001:db8::1]:17000", Address("2001:db8::1", 17000)),
    ],
)
def test_an_advertised_address_is_published_as_it_is(advertised: str, expected: Address) -> None:
    assert advertised_address("0.0.0.0", advertised, of_this_machine) == expected


def test_what_is_no_address_is_refused_with_the_option() -> None:
    with pytest.raises(InvalidArgument, match="--advertised"):
        advertised_address("0.0.0.0", "here:there")
    with pytest.raises(InvalidArgument, match="--host"):
        listening_host("127.0.0.1:6650")


@pytest.mark.parametrize(
    ("address", "metadata_url", "is_said"),
    [
        (Address("127.0.0.1", 3181), "zk://zk1:2181,zk2/chroot", True),
        (Address("::1", 3181), "served://[2001:db8::1]:2180", True),
        (Address("127.0.0.1", 3181), "zk://localhost:2181,[::1]:2181", False),
        (Address("192.0.2.7", 3181), "zk://zk1:2181", False),
    ],
)
def test_a_server_that_others_cannot_reach_says_so_where_there_are_others(
    address: Address, metadata_url: str, is_said: bool, caplog: pytest.LogCaptureFixture
) -> None:
    warn_if_loopback(address, metadata_url)
    assert ("reachable only from this machine" in caplog.text) == is_said


@pytest.mark.parametrize("ipv6", [False, True])
def test_this_machine_has_an_address_that_can_be_connected_to(ipv6: bool) -> None:
    assert not ipaddress.ip_address(own_host(ipv6=ipv6)).is_unspecified


@pytest.mark.parametrize(
    ("ipv4", "has_proc", "expected"),
    [
        (True, True, "192.0.2.2"),
        (True, False, "192.0.2.1"),
        (False, True, "2001:db8::2"),
        (False, False, "2001:db8::1"),
    ],
)
def test_the_default_route_and_stable_addresses_are_preferred_where_they_are_known(
    ipv4: bool, has_proc: bool, expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    addresses = {
        "lo": ["127.0.0.1", ("::1", 0, 0)],
        "en0": ["192.0.2.1", ("fe80::1", 0, 4), ("2001:db8::1", 0, 0), ("2001:db8::2", 0, 0)],
        "en1": ["192.0.2.2"],
    }
    monkeypatch.setattr(
        ifaddr,
        "get_adapters",
        lambda: [
            ifaddr.Adapter(
                name,
                name,
                [ifaddr.IP(one, 0, name) for one in own if ipv4 or isinstance(one, tuple)],
            )
            for name, own in addresses.items()
        ],
    )
    for name, text in {
        "_ROUTES": "heading\nen1 00000000 FE0200C0 0003 0 0 100 00000000 0 0 0",
        "_IPV6_ADDRESSES": "20010db8000000000000000000000001 04 40 00 01 en0",
    }.items():
        monkeypatch.setattr(interfaces, name, tmp_path / name)
        if has_proc:
            (tmp_path / name).write_text(text)

    assert own_host(ipv6=True) == expected


def test_listeners_are_repeated_or_listed() -> None:
    assert named_listeners(["External = gate:1, v6=[::1]:2,", "vpn=10.0.0.1:3\n"]) == {
        "external": Address("gate", 1),
        "v6": Address("::1", 2),
        "vpn": Address("10.0.0.1", 3),
    }


@pytest.mark.parametrize(
    ("option", "complaint"),
    [
        ("gate:1", "NAME=HOST:PORT"),
        ("a=gate", "host:port"),
        ("=gate:1", "invalid listener name"),
        ("a=0.0.0.0:1", "cannot be advertised"),
        ("a=gate:0", "cannot be advertised"),
        ("a=gate:1,A=gate:2", "already has the address gate:1"),
    ],
)
def test_a_bad_listener_is_refused(option: str, complaint: str) -> None:
    with pytest.raises(InvalidArgument, match=f"--listener .*{complaint}"):
        named_listeners([option])


def test_a_kafka_listener_opens_its_port_and_a_pulsar_listener_only_a_local_port():
    found = protocol_listeners(["a=gate:1, b=gate:2@12"], ["A=gate:3", "b=[::1]:3@14"])

    assert found.pulsar == {"a": Address("gate", 1), "b": Address("gate", 2)}
    assert found.kafka == {"a": Address("gate", 3), "b": Address("::1", 3)}
    assert found.ports == {12: ("pulsar", "b"), 3: ("kafka", "a"), 14: ("kafka", "b")}


@pytest.mark.parametrize(
    "option", ["a=gate:1@", "a=gate:1@0", "a=gate:1@65536", "@1", "a=gate:1,b=other:1", "gate:1"]
)
def test_an_invalid_kafka_listener_is_refused(option):
    with pytest.raises(InvalidArgument, match="--kafka-listener"):
        protocol_listeners([], [option])
