"""Doctor's advice about servers holds under systemd, Compose and Kubernetes."""

import pytest

from broker.service.doctor.disk_rules import DamagedLedger, of_disk
from broker.service.doctor.findings import FindingCode
from broker.service.doctor.server_rules import Servers, metadata_unavailable, of_brokers, of_servers
from broker.service.monitoring.departures import Departure
from ledger.repair.roster import Roster
from magnetar.runtime.network import Address
from metadata.bookies import BookieDamage, BookieRegistration, decode_bookie, encode_bookie
from metadata.brokers import BrokerRegistration
from metadata.levels import MINIMUM


def test_the_commands_for_failed_servers_need_no_particular_supervisor():
    address = Address("host", 1)
    brokers = [BrokerRegistration(x, "", address, unreachable_bookies=("hung",)) for x in "ab"]
    roster = Roster({"hung": BookieRegistration("hung", address, None)})
    gone = Departure(BrokerRegistration("c", "", address), 0)

    findings = [
        *of_servers(Servers(brokers, ["hung", "down"], roster, None, 0)),
        *of_brokers(brokers, ["a"], [gone], 1_000),
        metadata_unavailable("the metadata store is down"),
    ]

    assert {one.code: one.command for one in findings} == {
        FindingCode.BOOKIES_UNREACHABLE: "magnetar admin bookies list",
        FindingCode.BOOKIE_DOWN: "magnetar admin bookies list",
        FindingCode.BROKER_UNRESPONSIVE: "magnetar admin brokers list",
        FindingCode.BROKER_DOWN: "magnetar admin brokers list",
        FindingCode.METADATA_UNAVAILABLE: "magnetar doctor",
    }
    assert all("start" in one.remedy for one in findings)


def test_servers_that_lack_the_newest_release_are_named():
    def problems(broker: str, *bookies: str) -> list[str]:
        address = Address("host", 1)
        brokers = [BrokerRegistration("a", "", address, release=broker)]
        running = {
            str(number): BookieRegistration(str(number), address, None, release=one)
            for number, one in enumerate(bookies)
        }
        return [one.problem for one in of_servers(Servers(brokers, [], Roster(running), None, 0))]

    assert problems("0.9.0", "0.9.0") == []
    assert problems("0.9.0", "", "0.10.0", "0.10.0.dev0", "0.9.0") == [
        "these servers run release 0.9.0, while others run 0.10.0: broker a, bookie 3",
        "these servers run release 0.10.0.dev0, while others run 0.10.0: bookie 2",
    ]


def test_each_server_below_the_minimum_level_is_critical():
    address, levels = Address("host", 1), {"old": MINIMUM - 1, "previous": MINIMUM}
    brokers = [BrokerRegistration(x, "", address, level=level) for x, level in levels.items()]
    bookies = {x: BookieRegistration(x, address, None, level=level) for x, level in levels.items()}

    findings = [*of_servers(Servers(brokers, [*bookies], Roster(bookies), None, 0))]

    assert [(one.severity, one.code, one.problem.partition(":")[0]) for one in findings] == [
        ("critical", FindingCode.SERVER_TOO_OLD, "broker old is older than release 0.7"),
        ("critical", FindingCode.SERVER_TOO_OLD, "bookie old is older than release 0.7"),
    ]


@pytest.mark.parametrize(("bookies", "severity"), [(["b1"], "critical"), (["b1", "b2"], "warning")])
def test_the_damage_that_a_bookie_reports_is_named_with_its_topic_and_cause(bookies, severity):
    damage = (BookieDamage("log-1 cannot be read"), BookieDamage("an I/O error", 7, 40, 44))
    registration = BookieRegistration("b1", Address("127.0.0.1", 1), None, damage=damage)
    roster = Roster({"b1": decode_bookie(encode_bookie(registration, 1))})
    ledgers = {7: DamagedLedger("persistent://shop/eu/orders")}

    findings = of_servers(Servers([], bookies, roster, None, 0, damaged_ledgers=ledgers))

    assert [(one.severity, one.problem) for one in findings if one.code == "bookie_damaged"] == [
        ("warning", "bookie b1 may have lost entries: log-1 cannot be read"),
        (
            severity,
            "bookie b1 cannot serve entries 40 to 44 in ledger 7 of shop/eu/orders: an I/O error",
        ),
    ]


@pytest.mark.parametrize(("last_entry", "severity"), [(None, "critical"), (-1, "warning")])
def test_a_damaged_state_ledger_is_named_before_and_after_its_entries_are_given_up(
    last_entry, severity
):
    damage = (BookieDamage("an I/O error", 7, 0, 0),)
    registration = BookieRegistration("b1", Address("127.0.0.1", 1), None, damage=damage)
    ledgers = {7: DamagedLedger("persistent://public/default/t", True, last_entry)}

    (finding,) = of_disk(registration, ledgers, is_only_bookie=True)

    assert "entry 0 in state ledger 7 of t" in finding.problem
    assert finding.severity == severity and "subscriptions" in finding.effect
