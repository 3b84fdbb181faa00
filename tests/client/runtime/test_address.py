"""Addresses as people, records and libraries write them."""

import pytest

from magnetar.links.service_url import ServiceUrl
from magnetar.runtime.network import Address, announced, bare_host


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("broker1:6650", Address("broker1", 6650)),
        (" broker1:6650 ", Address("broker1", 6650)),
        ("[::1]:6650", Address("::1", 6650)),
        ("::1:6650", Address("::1", 6650)),  # as release 0.1.0 stored it
        ("[fe80::1%eth0]:6650", Address("fe80::1%eth0", 6650)),
    ],
)
def test_an_address_is_read_in_every_form(text: str, address: Address) -> None:
    assert Address.parse(text) == address
    assert Address.parse(str(address)) == address


@pytest.mark.parametrize(
    "text",
    [
        "broker1",
        "broker1:",
        ":6650",
        "broker1:65536",
        "a b:1",
        "[::1]",
        "::1",
        "[broker1]:1",
        "[::1:6650",
        "http://broker1:6650",
        "",
    ],
)
def test_anything_else_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="host:port"):
        Address.parse(text)


def test_missing_brackets_are_reported() -> None:
    with pytest.raises(ValueError, match="brackets"):
        Address.parse("fe80::1")


def test_the_port_may_be_left_out_where_there_is_a_default() -> None:
    assert Address.parse("[::1]", 6650) == Address("::1", 6650)
    assert Address.parse("broker1", 6650) == Address("broker1", 6650)
    assert ServiceUrl.parse("Magnetar://[::1],b:1, c/").addresses == ("[::1]:6650", "b:1", "c:6650")


def test_a_host_is_given_to_sockets_without_brackets() -> None:
    assert [bare_host(text) for text in ("[::1]", "::1", "broker1")] == ["::1", "::1", "broker1"]


def test_this_machine_reaches_what_listens_on_all_interfaces_by_its_loopback() -> None:
    assert Address("0.0.0.0", 1).for_local_clients == Address("127.0.0.1", 1)
    assert Address("::", 1).for_local_clients == Address("::1", 1)
    assert Address("broker1", 1).for_local_clients == Address("broker1", 1)


def test_what_is_announced_has_the_port_listened_on_unless_another_is_advertised() -> None:
    listening = Address("0.0.0.0", 6650)
    assert announced(listening, None) == listening
    assert announced(listening, Address("b", 0)) == Address("b", 6650)
    assert announced(listening, Address("b", 17000)) == Address("b", 17000)
