"""Writes pages of docs/ from the code: the commands of `magnetar admin`, the calls of
`client.admin`, the metrics and the settings of servers. With --check it only says, by exit status
1, that something is not fresh."""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Iterator
from enum import Enum
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parent.parent
sys.path[:0] = [str(REPOSITORY / "client"), str(REPOSITORY)]
DOCS = REPOSITORY / "docs"
GENERATED = "*Written from the code by `make reference`; edit the code instead.*"
MODULE = re.compile(r"\b(?:magnetar|collections|typing)(?:\.\w+)*\.(?=[A-Z])")


def commands() -> str:
    """The commands of `magnetar admin`."""
    import typer

    from magnetar.cli.admin.commands import app

    lines = [
        "# Commands of `magnetar admin`",
        "",
        GENERATED,
        "",
        "Every command takes `--url` (or `MAGNETAR_SERVICE_URL`); any broker will do. `-o json`"
        " (or `--json`) and `-o yaml` print for programs."
        " What deletes or gives up something asks to be"
        " confirmed, unless `--yes` is said. An error is one line and exit status 1. See"
        " [the cookbook](../cookbook/administration.md) for what to use when.",
    ]
    group = typer.main.get_group(app)
    for noun, verbs in group.commands.items():
        lines += ["", f"## {noun}", "", verbs.get_short_help_str(200)]
        for verb, command in verbs.commands.items():
            lines += ["", *_command(f"magnetar admin {noun} {verb}", command)]
    return "\n".join(lines) + "\n"


def _command(path: str, command: Any) -> Iterator[str]:
    arguments = [one for one in command.params if one.param_type_name == "argument"]
    options = [
        one
        for one in command.params
        if one.param_type_name == "option" and one.name not in ("url", "help", "json", "output")
    ]
    shown = " ".join(_place(one) for one in arguments)
    yield f"### {noun_and_verb(path)}"
    yield ""
    text, _, examples = (command.help or "").partition("\b")
    yield " ".join(text.split())
    yield ""
    yield f"    {path} {shown}".rstrip()
    if examples.strip():
        yield from (f"    {line.strip()}" for line in examples.strip().splitlines())
    rows = [(_place(one), one.help) for one in arguments] + [
        (
            ", ".join(one.opts) + ("" if one.is_flag else f" {one.metavar or one.name.upper()}"),
            one.help,
        )
        for one in options
    ]
    if rows:
        yield from ("", "| | |", "|---|---|")
        yield from (f"| `{name}` | {text or ''} |" for name, text in rows)


def _place(argument: Any) -> str:
    name = argument.metavar or argument.name.upper()
    return name if argument.required or name.startswith("[") else f"[{name}]"


def noun_and_verb(path: str) -> str:
    """`topics create` of the whole command."""
    return path.removeprefix("magnetar admin ")


def calls() -> str:
    """The calls of `client.admin`, with the values that they answer with."""
    from magnetar.admin import schedule_values, topic_values, values
    from magnetar.admin.admin import Admin

    lines = [
        "# Calls of `client.admin`",
        "",
        GENERATED,
        "",
        "All are coroutines of `magnetar.Client().admin`, and block in `magnetar.sync`. See"
        " [the cookbook](../cookbook/administration.md) for what to use when.",
    ]
    for noun, group in vars(Admin(None)).items():  # type: ignore[arg-type]
        lines += ["", f"## {noun}", "", _doc(type(group))]
        for name, method in vars(type(group)).items():
            if not name.startswith("_"):
                lines += [
                    "",
                    f"### {noun}.{name}",
                    "",
                    f"    {_signature(name, method)}",
                    "",
                    _doc(method),
                ]
    lines += ["", "## What they answer with"]
    for module in (values, topic_values, schedule_values):
        for name, kind in vars(module).items():
            if inspect.isclass(kind) and kind.__module__ == module.__name__:
                lines += ["", f"### {name}", "", _doc(kind), "", *_fields(kind)]
    return "\n".join(lines) + "\n"


def _doc(what: Any) -> str:
    return inspect.cleandoc(what.__doc__ or "")


class _Source(str):
    """Text that a signature shows without quotes."""

    def __repr__(self) -> str:
        return str(self)


def _annotation(hint: Any) -> Any:
    return _Source(hint) if isinstance(hint, str) else hint


def _default(value: Any) -> Any:
    return _Source(f"{type(value).__name__}.{value.name}") if isinstance(value, Enum) else value


def _signature(name: str, method: Any) -> str:
    found = inspect.signature(method)
    parameters = [
        one.replace(annotation=_annotation(one.annotation), default=_default(one.default))
        for one in found.parameters.values()
        if one.name != "self"
    ]
    text = str(
        found.replace(parameters=parameters, return_annotation=_annotation(found.return_annotation))
    )
    return f"{name}{MODULE.sub('', text)}"


def _fields(kind: Any) -> Iterator[str]:
    if issubclass(kind, Enum):
        for member in kind:
            yield f"- `{member.name}`"
    else:
        for name, hint in kind.__annotations__.items():
            yield f"- `{name}`: `{MODULE.sub('', str(hint))}`"


def metrics() -> str:
    """The metrics of each process."""
    from bookie.bookkeeper_metrics import BOOKKEEPER_METRICS
    from bookie.metrics import BOOKIE_METRICS
    from broker.http.metrics import BROKER_METRICS
    from broker.http.pulsar_metrics import PULSAR_METRICS
    from broker.http.topic_metrics import TOPIC_METRICS
    from server.metadata_http import METADATA_METRICS

    lines = [
        "# Metrics",
        "",
        GENERATED,
        "",
        "Names that end in `_total` are counters: they count from the start of the process, or"
        " from the loading of a topic. The others are gauges, or histograms where it says so."
        " `name{label}` has a series for each value of the label. On Linux, every process also has"
        " the usual `process_*` metrics. [monitoring.md](monitoring.md) has alerts and"
        " dashboards.",
    ]
    for process, table in (
        ("Brokers", BROKER_METRICS),
        ("Topics, at their brokers", TOPIC_METRICS),
        ("Bookies", BOOKIE_METRICS),
        ("`magnetar metadata`", METADATA_METRICS),
        ("Brokers, for Pulsar's dashboards", PULSAR_METRICS),
        ("Bookies, for Pulsar's dashboards", BOOKKEEPER_METRICS),
    ):
        lines += ["", f"## {process}"]
        for label, value in table.labels.items():
            lines += ["", f'All of these also have the label `{label}="{value}"`.']
        for heading, texts in table.groups.items():
            lines += ["", f"### {heading}", "", "| metric | meaning |", "|---|---|"]
            lines += [f"| `{table.prefix}{name}` | {text} |" for name, text in texts.items()]
    return "\n".join(lines) + "\n"


CONFIGURATION = """
Every limit and time of a server can be set in three ways. The first that is there counts:

1. a flag, as often as needed: `magnetar broker --set topics=200000 --set tail_cache_bytes=1GiB`
2. an environment variable: `MAGNETAR_BROKER_TOPICS=200000`; a dot in a key becomes `_`, so
   `pull.wait_s` is `MAGNETAR_BROKER_PULL_WAIT_S`
3. a file, named by `--config FILE` or `MAGNETAR_CONFIG`, with a table for each process:

```toml
[broker]
port = 6650
http_port = 8080
topics = 200_000
tail_cache_bytes = "1 GiB"
pull.wait_s = "20 s"

[bookie]
data = "/var/lib/magnetar"
read_only_below_bytes = "10 GiB"
```

The options of the command (`--port`, `--data` and others, see `magnetar broker --help`) can be in
the file and in the environment, too, but not in `--set`.

Sizes and times are numbers in the unit that ends the key, or have a unit: `64 MiB`, `90 s`,
`1h30m`. K, M, G and T are powers of 1024. In a file, values with a unit stand in quotes. Keys may
have capital letters, and `-` for `_`.

A file has at most 1 MiB.
A server does not start with an unknown key or a value out of bounds; the error says where it was
set. To see what holds and where it comes from, before or after a change:

    magnetar config show broker --config magnetar.toml

The defaults suit most clusters. Policies of topics, such as retention and copies, are set while the
cluster runs: see [policies](../policies.md). Clients have
[limits of their own](../cookbook/limits.md).
"""


def configuration() -> str:
    """The settings of every process."""
    from server.configuration import PROCESSES
    from serverlib.setting_aliases import ALIASES, BOOKIE_IN_STANDALONE

    lines = ["# Configuration", "", GENERATED, CONFIGURATION.rstrip()]
    for process, title in (("broker", "Broker"), ("bookie", "Bookie"), ("metadata", "Metadata")):
        lines += ["", f"## {title}"]
        for one in PROCESSES[process]:
            if one.section:
                lines += [
                    "",
                    f"### {one.section}",
                    "",
                    "| Key | Default | Bounds | Meaning |",
                    "|---|---|---|---|",
                ]
            low, high = one.shown(one.minimum), one.shown(one.maximum)
            fit = f" At least `{one.at_least}`." if one.at_least else ""
            lines.append(
                f"| `{one.key}` | {one.shown(one.default)} | {low} to {high} | {one.meaning}{fit} |"
            )
    lines += [
        "",
        "## Standalone",
        "",
        "`magnetar standalone` has the settings of a broker, and those of a bookie with"
        f" `{BOOKIE_IN_STANDALONE}` before the key, as in"
        f" `{BOOKIE_IN_STANDALONE}cache_bytes`."
        " In a file they stand in the table `[standalone]`.",
    ]
    lines += [
        "",
        "## Aliases",
        "",
        "The keys of 0.2 and their environment variables stay valid. Servers of 0.2 accept"
        " only those, so keep them until you no longer need to roll back.",
        "",
        "| Key | Alias |",
        "|---|---|",
        *(f"| `{key}` | `{alias}` |" for key, alias in ALIASES.items()),
    ]
    return "\n".join(lines) + "\n"


PAGES = {
    "reference/admin_commands.md": commands,
    "reference/admin_calls.md": calls,
    "operating/metrics.md": metrics,
    "operating/configuration.md": configuration,
}


def main() -> int:
    """Write the pages, or check them."""
    stale = []
    for name, make in PAGES.items():
        page, text = DOCS / name, make()
        if "--check" in sys.argv:
            if not page.exists() or page.read_text() != text:
                stale.append(name)
        else:
            page.parent.mkdir(exist_ok=True)
            page.write_text(text)
    if stale:
        print(f"run `make reference`: not fresh are {', '.join(stale)}")
    return 1 if stale else 0


if __name__ == "__main__":
    raise SystemExit(main())
