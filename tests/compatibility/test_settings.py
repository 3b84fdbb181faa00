"""The settings of 0.2.0 keep their keys, variables and effect."""

from __future__ import annotations

import json
import re
import tomllib
from pathlib import Path

import pytest
from typer.testing import CliRunner

from magnetar.cli.app import app
from magnetar.errors import InvalidArgument
from server.configuration import PROCESSES, configured, from_environment, from_flags, variable
from serverlib.setting_aliases import alias_of

RELEASED = tomllib.loads(Path(__file__).with_name("settings-0.2.0.toml").read_text())


def current_settings(process):
    return {alias_of(one.key) or one.key: one for one in PROCESSES[process]}


def changed_values(process):
    """Give each setting another value than its default."""
    return {
        key: default + (1 if isinstance(default, int) else 0.01)
        for key, (default, _, _) in RELEASED[process].items()
    }


@pytest.mark.parametrize("process", RELEASED)
def test_each_key_names_a_setting_with_the_same_default_and_bounds(process):
    current = current_settings(process)

    assert RELEASED[process] == {
        key: [current[key].default, current[key].minimum, current[key].maximum]
        for key in RELEASED[process]
    }


@pytest.mark.parametrize("source", ["file", "environment", "flags"])
@pytest.mark.parametrize("process", RELEASED)
def test_every_key_sets_its_setting(process, source, tmp_path):
    values, arguments, environment = changed_values(process), [], {}
    if source == "file":
        file = tmp_path / "magnetar.toml"
        file.write_text(f"[{process}]\n" + "".join(f"{k} = {v}\n" for k, v in values.items()))
        arguments = ["--config", str(file)]
    elif source == "environment":
        environment = {variable(process, key): str(value) for key, value in values.items()}
    else:
        arguments = [f"--set={key}={value}" for key, value in values.items()]

    result = CliRunner().invoke(
        app, ["config", "show", process, "--json", *arguments], env=environment
    )

    assert result.exit_code == 0, result.output
    shown, current = json.loads(result.stdout), current_settings(process)
    assert {key: shown[current[key].key]["value"] for key in values} == pytest.approx(values)
    assert {key: shown[key]["value"] for key in values} == pytest.approx(values)


def test_a_key_and_its_alias_must_agree_within_one_source():
    agreeing = ["producers_a_topic=5", "producers_per_topic=5"]
    assert configured("broker", from_flags(agreeing))["producers_per_topic"].value == 5

    with pytest.raises(InvalidArgument, match="different values; keep only producers_per_topic"):
        configured("broker", from_flags(["producers_per_topic=6", "producers_a_topic=5"]))


def test_an_alias_has_the_precedence_of_its_source():
    environment = from_environment("broker", {"MAGNETAR_BROKER_PRODUCERS_PER_TOPIC": "6"}, [])

    found = configured("broker", environment, from_flags(["producers_a_topic=5"]))

    assert found["producers_per_topic"].value == 5


def test_an_error_names_the_key_as_it_was_written():
    with pytest.raises(InvalidArgument, match="producers_a_topic must be from 1 to"):
        configured("broker", from_flags(["producers_a_topic=0"]))


def test_current_keys_use_standard_terms():
    keys = [one.key for settings in PROCESSES.values() for one in settings]

    assert [key for key in keys if re.search("_a_|most|patience|goodbye|parcel", key)] == []
