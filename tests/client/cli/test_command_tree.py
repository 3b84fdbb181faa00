"""The rules that hold for every command, including those that are added later."""

import ast
import inspect
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import typer

from magnetar.cli.app import app
from magnetar.cli.help_pages import OTHER_COMMANDS
from magnetar.cli.parsing.option_order import is_client, reordered
from magnetar.cli.saved_contexts import URL_VARIABLE, SavedContexts
from magnetar.cli.usage_hints import UsageError


@pytest.fixture(scope="module")
def root() -> Any:
    return typer.main.get_command(app)


@pytest.fixture(autouse=True)
def environment(tmp_path: Path) -> Iterator[None]:
    with patch.dict(os.environ, MAGNETAR_CONTEXTS_FILE=str(tmp_path / "contexts.json")):
        yield


def walk(command: Any, *path: str) -> Iterator[tuple[list[str], Any]]:
    yield [*path], command
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from walk(subcommand, *path, *name.split())


def admin_commands(root: Any) -> dict[str, Any]:
    return {
        " ".join(path): command
        for path, command in walk(root.commands["admin"])
        if not hasattr(command, "commands")
    }


def run(root: Any, *words: str) -> Any:
    return root.main([*words], prog_name="magnetar", standalone_mode=False)


def test_every_client_takes_connection_options_in_any_position() -> None:
    SavedContexts(contexts={"saved": {URL_VARIABLE: "magnetar://saved"}}).write()
    root = typer.main.get_command(app)
    clients = [(path, command) for path, command in walk(root) if is_client(command)]
    for _, command in clients:
        command.params = [option for option in command.params if not option.required]
        command.no_args_is_help = False
        command.callback = lambda url, **_: (url, os.environ["MAGNETAR_TOKEN_FILE"])

    assert len(clients) > 100
    for path, _ in clients:
        for at in range(len(path) + 1):
            for options, expected in (
                ("--url magnetar://typed --token-file=a", ("magnetar://typed", "a")),
                ("--token_file b --context saved", ("magnetar://saved", "b")),
            ):
                assert run(root, *path[:at], *options.split(), *path[at:]) == expected, path


def test_no_client_gives_a_connection_option_another_meaning(root: Any) -> None:
    global_flags = {flag for option in root.params if option.envvar for flag in option.opts}
    for path, command in walk(root):
        if is_client(command):
            assert not any(global_flags & {*option.opts} for option in command.params), path


@pytest.mark.parametrize(
    "line",
    [
        "produce orders -m --context -m --url",
        "produce orders --message --token-file --key k",
        "produce -- --context x",
        "--username admin produce orders",
        "--url x -- produce orders",
        "read orders --context",
        "broker --tls-key key.pem --config file.toml",
        "broker --token-file token",
        "metadata export --tls-key key.pem",
    ],
)
def test_values_and_the_options_of_servers_stay_in_place(root: Any, line: str) -> None:
    assert reordered(root.context_class(root), line.split()).words == line.split()


def test_the_last_of_two_options_stays_the_last(root: Any) -> None:
    line = "--url a --context b read orders --url c --context d"
    words = reordered(root.context_class(root), line.split()).words

    assert " ".join(words) == "--context b --context d read --url a orders --url c"


def test_every_admin_command_has_json_and_reports_its_result(root: Any) -> None:
    for name, command in admin_commands(root).items():
        flags = {flag for option in command.params for flag in option.opts}
        source = ast.parse(inspect.getsource(command.callback))
        names = {node.id for node in ast.walk(source) if isinstance(node, ast.Name)}

        assert {"--json", "--output"} <= flags, f"{name} needs with_json_switch"
        assert "output" in names, f"{name} ignores its format; see report_change"


def test_help_is_grouped_and_names_only_unusual_variables(
    root: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    for path, command in walk(root):
        run(root, *path, "--help")
        page = " ".join(capsys.readouterr().out.split())
        usual = {
            "_".join(["magnetar", *path, flag.lstrip("-")]).upper().replace("-", "_")
            for option in command.params
            for flag in option.opts
        }

        assert not usual & {*re.findall(r"env var: (\w+)[];]", page)}, path
        assert OTHER_COMMANDS not in page, f"add the new command to the `tasks` of {path}"
        assert all(name in page for name in getattr(command, "commands", ())), path
        assert ("MAGNETAR_<COMMAND>_<OPTION>" in page) == (not path), path
        assert URL_VARIABLE in page or not is_client(command), path


def test_a_variable_that_help_omits_still_works(root: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MAGNETAR_ADMIN_TOPICS_LIST_LIMIT", "7")
    monkeypatch.setattr(admin_commands(root)["topics list"], "callback", dict)

    assert run(root, "admin", "topics", "list")["limit"] == 7


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("admin topics describe orders", "Did you mean 'get' or 'stats'?"),
        ("--url x admin --context y topics describe", "Did you mean 'get' or 'stats'?"),
        ("admin subscriptions replay", "Did you mean 'seek'?"),
        ("admin tenants xyz", "The commands are: create, list,"),
        ("publish orders", "Did you mean 'produce'?"),
        ("admin topics list --namespace a/b", "magnetar admin topics list NAMESPACE"),
        ("apply -f cluster.yaml", "magnetar apply FILE"),
        ("local status west", "--name"),
        ("consume --topic orders", "without --topic"),
        ("--url x cluster health", "--metadata"),
        ("users create alice", "`magnetar admin users`"),
        ("users list", "`magnetar admin users`"),
        ("users list --url x", "`magnetar admin users`"),
    ],
)
def test_a_mistake_gets_a_hint(root: Any, line: str, hint: str) -> None:
    with pytest.raises(UsageError) as raised:
        run(root, *line.split())

    assert hint in raised.value.format_message()


def test_no_summary_is_cut_off_in_eighty_columns(root: Any) -> None:
    pages = [
        group.get_help(typer.Context(group, terminal_width=78))
        for _, group in walk(root)
        if hasattr(group, "commands")
    ]

    assert re.findall(r"^  \w.*\w\.\.\.$", "\n".join(pages), re.MULTILINE) == []
