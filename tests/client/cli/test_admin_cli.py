"""`magnetar admin` and the blocking `client.admin`, against a broker in the SDK's own loop."""

import json
import subprocess
import sys
from typing import Any

import pytest
import yaml
from typer.testing import CliRunner

from broker.service.administration.messages import stored_messages
from magnetar.cli.admin import arguments
from magnetar.cli.app import app
from magnetar.cli.parsing import places
from magnetar.cli.printing import size, table, when
from magnetar.enums import InitialPosition
from magnetar.errors import InvalidArgument, ResourceInUse, TopicNotFound
from magnetar.message_id import MessageId
from magnetar.sync import Client
from tests.client.cli.admin_shell import Shell, shell

__all__ = ["shell"]


def publish(url: str, topic: str, *contents: bytes, **options: Any) -> list[MessageId]:
    with Client(url) as client, client.create_producer(topic, producer_name="p") as producer:
        return [producer.send(content, **options) for content in contents]


@pytest.mark.parametrize(
    "line",
    ["tenants list", "policies effective", "topics get orders", "subscriptions peek orders s"],
)
def test_yaml_and_json_have_the_same_values(shell: Shell, url: str, line: str) -> None:
    publish(url, "orders", b"before")
    shell.text("subscriptions create orders s")
    publish(url, "orders", "no\n\x85ü: 1".encode(), properties={"on": "1:30"})

    as_yaml = shell.text(f"{line} -o YAML")

    assert yaml.safe_load(as_yaml) == json.loads(shell.text(f"{line} -o json")) == shell.json(line)
    assert as_yaml[0] not in "[{"
    assert shell.text(f"{line} --json -o table") == shell.text(line)


@pytest.mark.parametrize("place", ["--namespace public/default", "--topic orders"])
def test_grant_and_revoke_say_what_they_take_away(shell: Shell, place: str) -> None:
    def note(line: str) -> str:
        done = shell.run(f"permissions {line} {place} --json")
        assert isinstance(json.loads(done.stdout), list)
        return done.stderr

    assert note("grant app produce") == ""
    assert "'app' lost produce\n" in note("grant app consume")
    assert note("grant app produce,consume") == ""
    assert "do not begin with 'a-'" in note("grant app produce,consume --subscription-prefix a-")
    assert note("grant app produce,consume") == ""
    assert note("revoke app") == ""
    assert "had no grant" in note("revoke app")


def test_revoke_says_that_a_role_keeps_its_grant_on_the_namespace(shell: Shell) -> None:
    shell.text("permissions grant app produce --namespace public/default")

    assert "keeps its grant" in shell.run("permissions revoke app --topic orders").stderr


def test_tenants_namespaces_and_policies(shell: Shell) -> None:
    made = shell.json("tenants create shop --admin-role ops -p team=a")
    shell.text("namespaces create shop/orders --policy retention_minutes=60")

    assert (made["name"], made["admin_roles"], made["properties"]) == (
        "shop",
        ["ops"],
        {"team": "a"},
    )
    assert shell.text("tenants list").split() == ["public", "shop"]
    assert shell.text("namespaces list shop") == "shop/orders\n"
    assert shell.json("namespaces get shop/orders")["policies"] == {"retention_minutes": 60}
    assert shell.json("policies set ack_quorum=1 deduplication=false --topic shop/orders/x") == {
        "ack_quorum": 1,
        "deduplication": False,
    }
    assert shell.json("policies set ack_quorum= --topic shop/orders/x") == {"deduplication": False}
    names = ["ack_quorum", "deduplication", "ensemble_size", "retention_bytes", "write_quorum"]
    values = "ack_quorum=1 ensemble_size=1 retention_bytes=1GB write_quorum=1"
    assert [*shell.json(f"policies set {values} --topic shop/orders/x")] == names
    assert shell.json("policies get --namespace shop/orders") == {"retention_minutes": 60}
    assert shell.text("policies get --namespace shop/orders").split() == [
        "POLICY",
        "VALUE",
        "retention_minutes",
        "60",
    ]
    shown = shell.text("policies effective --topic shop/orders/x")
    assert "deduplication" in shown and "topic" in shown
    assert isinstance(shell.error("tenants delete shop --yes"), ResourceInUse)
    assert "retention" in str(shell.error("policies set retention=1 --cluster"))
    shell.text("namespaces delete shop/orders --yes")
    shell.text("tenants delete shop --yes")
    assert shell.text("tenants list") == "public\n"


def test_topics_from_the_first_to_the_last_day(shell: Shell, url: str) -> None:
    shell.text("topics create orders -p team=shop")
    shell.text("topics create parts --partitions 2")
    publish(url, "orders", b"1", b"2")

    assert shell.json("topics list --pattern par*") == [
        {"topic": "persistent://public/default/parts", "partitions": 2}
    ]
    assert len(shell.json("topics list --limit 1")) == 1
    assert shell.json("topics resize parts 3 --unordered")["partitions"] == 3
    assert shell.json("topics get orders")["properties"] == {"team": "shop"}
    stats = shell.json("topics stats orders")
    assert (stats["messages"], stats["incoming"]["messages"]) == (2, 2)
    assert "kept messages" in shell.text("topics stats orders")
    assert "partitions" in shell.text("topics stats parts")
    forget = "topics forget-producers orders 7d --prefix checkout- --yes"
    assert shell.text(forget) == "0 producer names forgotten\n"
    last = shell.text("topics terminate orders --yes").strip()
    assert last == shell.text("messages last-id orders").strip()
    assert shell.text("topics compact orders --wait") == "2 messages kept\n"
    assert "SUCCESS: 2 messages" in shell.text("topics stats orders")
    assert shell.text("topics truncate orders --yes") == "2 messages deleted\n"
    shell.text("topics delete orders --yes")
    assert isinstance(shell.error("topics get orders"), TopicNotFound)


def test_a_peek_reports_where_it_stopped_scanning(
    shell: Shell, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stored_messages, "PEEK_ENTRIES", 1)
    shell.text("topics create orders")
    shell.text("subscriptions create orders s --at earliest")
    with Client(url) as client:
        client.subscribe("orders", "red", tags="red").close()
    ids = publish(url, "orders", b"one", b"two", tag="blue")
    warning = f"stopped reading at {ids[0]}; more messages may follow\n"

    some = shell.run("subscriptions peek orders s -n 2")
    as_json = shell.run("subscriptions peek orders s -n 2 --json")
    none = shell.run("subscriptions peek orders red -n 2")

    assert "    one" in some.stdout and some.stderr == warning
    assert len(json.loads(as_json.stdout)) == 1 and as_json.stderr == warning
    assert (none.stdout, none.stderr) == ("", warning)


def test_subscriptions_and_messages(shell: Shell, url: str) -> None:
    shell.text("topics create orders")
    shell.text("subscriptions create orders s --at earliest")
    ids = publish(url, "orders", b"one", b"\xff\x00", properties={"k": "v"}, tag="t")

    assert shell.text("subscriptions list orders") == "s\n"
    assert "backlog" in shell.text("subscriptions stats orders s")
    shown = shell.text("subscriptions peek orders s -n 5")
    assert f"id                {ids[0]}" in shown and "    one" in shown and "k=v" in shown
    peeked = shell.json("subscriptions peek orders s -n 5")
    assert [one.get("data", one.get("data_base64")) for one in peeked] == ["one", "/wA="]
    assert peeked[0]["message_id"] == str(ids[0])
    assert shell.json("subscriptions skip orders s 1 --yes") == {"messages": 1}
    shell.text(f"subscriptions seek orders s {ids[0]} --yes")
    assert shell.json("subscriptions stats orders s")["backlog_messages"] == 2
    assert shell.json("subscriptions expire orders s 1h --yes") == {"messages": 0}
    assert shell.json("subscriptions clear-backlog orders s --yes") == {"messages": 2}
    assert shell.run("subscriptions peek orders s").stderr == "no messages\n"
    assert shell.text(f"messages get orders {ids[0]} --raw") == "one"
    assert shell.json(f"messages get orders {ids[0]}")["tag"] == "t"
    shell.text("subscriptions delete orders s --yes")
    assert shell.json("subscriptions list orders") == []


def test_a_long_message_is_shown_cut_and_printed_whole(shell: Shell, url: str) -> None:
    content = b"0123456789abcdef" * (3 << 16)
    (id,) = publish(url, "orders", content)

    assert shell.text(f"messages get orders {id}").endswith("...\n")
    assert shell.text(f"messages get orders {id} --raw") == content.decode()
    assert shell.json(f"messages get orders {id}")["data"] == content.decode()


def test_what_is_scheduled_is_listed_cancelled_and_moved(shell: Shell, url: str) -> None:
    with Client(url) as client, client.create_producer("orders") as producer:
        kept, moved = (producer.send(b"x", deliver_after=hours * 3600) for hours in (1, 2))

    assert shell.text("schedule count orders") == "2\n"
    assert str(kept) in shell.text("schedule list orders --before 90m")
    listed = shell.json("schedule list orders")
    assert [one["scheduled_id"] for one in listed] == [str(kept), str(moved)]
    assert "in the past; add --yes" in str(shell.error(f"schedule move orders {moved} 2020-01-31"))
    assert shell.text(f"schedule move orders {moved} 30m") == "moved\n"
    assert [one["scheduled_id"] for one in shell.json("schedule list orders")] == [
        str(moved),
        str(kept),
    ]
    assert shell.json("topics stats orders")["scheduled_messages"] == 2
    assert "2 messages, the next at" in shell.text("topics stats orders")
    assert shell.text(f"schedule cancel orders {kept} --yes") == "cancelled\n"
    assert shell.json("schedule list orders --limit 1")[0]["scheduled_id"] == str(moved)
    unknown = shell.run(f"schedule cancel orders {kept}9 --yes")
    assert (unknown.exit_code, unknown.stdout) == (1, "unknown\n")


def test_a_named_message_is_replaced_found_moved_and_cancelled(shell: Shell, url: str) -> None:
    def run(*arguments: str):
        return CliRunner().invoke(app, [*arguments, "--url", url])

    named = "produce", "orders", "--schedule-key", "order-17", "-m"
    for text in ("old", "newer"):
        assert run(*named, text, "--deliver", "2h").exit_code == 0
    assert "but no delay" in str(run(*named, "x").exception)
    assert "names one message" in str(run(*named, "x", "-m", "y", "--deliver", "2h").exception)

    assert shell.json("schedule list orders") == [shell.json("schedule find orders order-17")]
    assert "order-17" in shell.text("schedule list orders")
    assert shell.text("schedule move orders --named order-17 2020-01-31 --yes") == "moved\n"
    received = json.loads(run("read", "orders", "-n", "1", "--json").stdout)
    assert (received["data"], received["schedule_key"]) == ("newer", "order-17")
    late = shell.run("schedule cancel orders --named order-17 --yes")
    assert (late.exit_code, late.stdout) == (1, "delivered\n")
    assert "no message named 'order-17'" in str(shell.error("schedule find orders order-17"))


def test_space_is_explained(shell: Shell, url: str) -> None:
    publish(url, "orders", b"x")
    shell.text("subscriptions create orders s --at earliest")

    assert "subscription 's' needs the messages from 0 on" in shell.text("topics why-space orders")
    assert shell.json("topics why-space orders")["ledgers"][0]["held_by"]


def test_processes_are_listed(shell: Shell) -> None:
    assert "BROKER ID" in shell.text("brokers list")
    assert shell.json("brokers list")[0]["broker_id"] == "b1"
    assert shell.run("bookies list").exit_code == 0


@pytest.mark.parametrize(
    "line",
    [
        "tenants delete t",
        "namespaces delete t/n",
        "topics delete x",
        "topics terminate x",
        "topics truncate x",
        "topics forget-producers x 7d",
        "subscriptions delete x s",
        "subscriptions skip x s 1",
        "subscriptions clear-backlog x s",
        "subscriptions expire x s 1h",
        "subscriptions seek x s earliest",
        "schedule cancel x scheduled:1:2:-1:0",
    ],
)
def test_what_destroys_asks_for_yes(shell: Shell, line: str) -> None:
    error = shell.error(line)

    assert isinstance(error, InvalidArgument) and "--yes" in str(error)


@pytest.mark.parametrize(("typed", "goes_on"), [("orders\n", True), ("order\n", False)])
def test_a_person_confirms_by_the_name(
    typed: str, goes_on: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def confirmed() -> None:
        monkeypatch.setattr("sys.stdin.isatty", lambda: True, raising=False)
        arguments.confirm(False, "deletes the topic orders", "orders")

    import typer

    asked = typer.Typer()
    asked.command()(confirmed)

    done = CliRunner().invoke(asked, input=typed)

    assert "deletes the topic orders" in done.stderr
    assert (done.exception is None) is goes_on, done.exception


@pytest.mark.extended
def test_an_error_is_one_line_and_exit_status_1() -> None:
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "magnetar",
            "admin",
            "topics",
            "get",
            "a b",
            "--url",
            "magnetar://127.0.0.1:1",
        ],
        capture_output=True,
        text=True,
        timeout=60,
        env={"MAGNETAR_ADMIN_TOPICS_GET_JSON": "1"},
    )

    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.count("\n") == 1 and "'a b'" in done.stderr


@pytest.mark.extended
def test_other_commands_do_not_load_these() -> None:
    code = (
        "import sys; from magnetar.cli.app import app; from typer.testing import CliRunner;"
        "CliRunner().invoke(app, ['--help']); CliRunner().invoke(app, ['produce', '--help']);"
        "print('magnetar.cli.admin.commands' in sys.modules, 'grpc' in sys.modules)"
    )

    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)

    assert done.stdout == "False False\n", done.stderr


def test_every_command_has_help() -> None:
    runner = CliRunner()
    for noun in (
        "tenants",
        "namespaces",
        "policies",
        "topics",
        "subscriptions",
        "messages",
        "schedule",
        "brokers",
        "bookies",
    ):
        done = runner.invoke(app, ["admin", noun, "--help"])
        assert done.exit_code == 0 and "Commands:" in done.stdout, noun


def test_a_policy_needs_exactly_one_level(shell: Shell) -> None:
    assert "has no level" in str(shell.error("policies set retention_minutes=1h"))
    assert "retention_minutes" not in shell.json("policies get")
    error = shell.error("policies set retention_minutes=1h --cluster --topic orders")
    assert "cannot be combined" in str(error)


@pytest.mark.parametrize("verb", ["set retention_minutes=1h", "get", "effective"])
def test_a_topic_that_is_not_there_yet_is_reported(shell: Shell, url: str, verb: str) -> None:
    publish(url, "orders", b"x")

    done = shell.run(f"policies {verb} --topic ordres")

    assert done.exit_code == 0
    assert "there is no topic persistent://public/default/ordres yet; did you mean orders?" in (
        done.stderr
    )
    assert "there is no topic" not in shell.run(f"policies {verb} --topic orders").stderr


def test_a_size_beside_no_time_at_all_is_reported(shell: Shell) -> None:
    done = shell.run("policies set retention_minutes=0 retention_bytes=1MB --cluster")

    assert "retention_bytes keeps nothing while retention_minutes is 0" in done.stderr


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("earliest", InitialPosition.Earliest),
        ("Latest", InitialPosition.Latest),
        ("1:2:-1:3", MessageId(-1, 1, 2, 3)),
        ("1:2", MessageId(-1, 1, 2, -1)),
        ("1700000000000", 1_700_000_000_000),
        ("2026-01-31T09:30+00:00", 1_769_851_800_000),
    ],
)
def test_places_are_read(text: str, meant: Any) -> None:
    assert places.where(text) == meant


def test_places_may_be_so_long_ago(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("time.time_ns", lambda: 10_000_000 * 1_000_000)

    assert places.where("30m") == 10_000_000 - 30 * 60_000


@pytest.mark.parametrize("text", ["", "x", "1:2:3", "a:b", "31.1.2026", "10x"])
def test_what_is_no_place_is_refused_in_words(text: str) -> None:
    with pytest.raises(InvalidArgument, match=r"expected earliest|write LEDGER"):
        places.where(text)


def test_numbers_are_shown_as_people_read_them() -> None:
    assert [size(number) for number in (-1, 0, 1023, 1536, 5 << 40)] == [
        "",
        "0 B",
        "1023 B",
        "1.5 KiB",
        "5.0 TiB",
    ]
    assert (when(0), when(1_769_851_800_000)) == ("", "2026-01-31 09:30:00.000 UTC")
    assert when(1 << 62) == f"{1 << 62} ms"


def test_the_blocking_client_has_the_same_calls(url: str) -> None:
    with Client(url) as client:
        client.admin.topics.create("orders")
        client.admin.subscriptions.create("orders", "s", InitialPosition.Earliest)
        publish(url, "orders", b"x")

        assert client.admin.topics.stats("orders").messages == 1
        assert client.admin.subscriptions.peek("orders", "s")[0].data == b"x"
        with pytest.raises(TopicNotFound):
            client.admin.topics.get("nothing")


def test_no_call_is_left_out_of_the_blocking_client() -> None:
    from magnetar.admin import admin as asynchronous
    from magnetar.admin import sync

    class NoTransport:
        async def call(self, method: str, request: Any) -> bytes:
            raise AssertionError

    calls = asynchronous.Admin(NoTransport())
    blocking = sync.Admin(calls, lambda _work: None)

    def shown(admin: Any) -> dict[str, set[str]]:
        return {
            noun: {name for name in dir(group) if not name.startswith("_")}
            for noun, group in {**vars(admin), "": admin}.items()
            if not noun.startswith("_")
        }

    assert shown(blocking) == shown(calls)


def test_schemas_are_uploaded_checked_shown_and_deleted(shell: Shell, tmp_path: Any) -> None:
    good, bad = tmp_path / "good.avsc", tmp_path / "bad.avsc"
    good.write_bytes(b'\xef\xbb\xbf"long"\r\n')
    bad.write_text('"string"')

    assert shell.text("schemas upload typed --type avro --file", str(good)) == "version 0\n"
    assert shell.text("schemas check typed --type avro --file", str(good)) == "compatible\n"
    assert shell.run("schemas check typed --type avro --file", str(bad)).exit_code
    assert shell.run("schemas upload typed --type avro --file", str(tmp_path / "none")).exit_code
    assert shell.text("schemas get typed") == '"long"\n'
    assert "AVRO" in shell.text("schemas list typed")
    assert shell.json("schemas get typed")["schema"]["type"] == "AVRO"
    shell.text("schemas delete typed --yes")
    assert shell.json("schemas list typed") == []


def test_an_ip_address_is_not_aligned_like_a_number(capsys):
    table([{"address": "10.0.0.1", "rate": "1.5"}, {"address": "127.0.0.1", "rate": "1,200.0"}], "")

    assert capsys.readouterr().out.splitlines()[1] == "10.0.0.1       1.5"
