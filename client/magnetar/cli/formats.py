"""The option `-o table|json|yaml`, and `--json`, which is short for `-o json`."""

import inspect
import json
from collections.abc import Callable
from enum import StrEnum
from functools import wraps
from typing import Annotated, Any

import typer

from magnetar.cli.operating.option_groups import option
from magnetar.cli.parsing.option_sources import source_of
from magnetar.cli.yaml_writing import quoting_dumper


class Format(StrEnum):
    """The output format of a command."""

    TABLE = "table"
    JSON = "json"
    YAML = "yaml"

    @property
    def structured(self) -> bool:
        """Whether the format is meant for programs."""
        return self is not Format.TABLE

    def document(self, value: object) -> str:
        """Serialize a JSON-compatible value as one document, without a trailing newline."""
        if self is not Format.YAML:
            return json.dumps(value, indent=2)
        import yaml

        text: str = yaml.dump(value, Dumper=quoting_dumper(yaml.SafeDumper), sort_keys=False)
        return text.removesuffix("\n")


OutputFormat = Annotated[
    Format,
    typer.Option("-o", "--output", case_sensitive=False, help="Output format."),
]
_JSON_SWITCH = option("json", bool, False, help="Same as -o json.")
_CONTEXT = inspect.Parameter("context", inspect.Parameter.KEYWORD_ONLY, annotation=typer.Context)


def with_json_switch(command: Callable[..., None]) -> Callable[..., None]:
    """Add a `--json` option to a command that has an `output` parameter.

    If the user gives both `--json` and `-o`, then `-o` takes precedence.
    """
    own = inspect.signature(command, eval_str=True).parameters

    @wraps(command)
    def run(*, json: bool, **given: Any) -> None:
        context = given["context"] if "context" in own else given.pop("context")
        if json and source_of(context, "output") != "COMMANDLINE":
            given["output"] = Format.JSON
        command(**given)

    added = [one for one in (_JSON_SWITCH, _CONTEXT) if one.name not in own]
    vars(run)["__signature__"] = inspect.Signature([*own.values(), *added])
    run.__annotations__ = {}  # the signature has them, already evaluated
    return run
