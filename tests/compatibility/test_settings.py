"""Each key that the previous release accepts still works, or is refused with its remedy."""

from __future__ import annotations

import re

import pytest
from typer.testing import CliRunner

from magnetar.cli.app import app
from magnetar.errors import InvalidArgument
from magnetar.setting import RawSetting
from server.configuration import PROCESSES, configured
from tests.releases import COMMITS, git, skip_without_git


@pytest.mark.parametrize("process", ["broker", "bookie", "metadata"])
def test_a_released_key_has_its_default_or_is_reported_as_outdated(process):
    skip_without_git(COMMITS["0.6.0"])
    page = git("show", f"{COMMITS['0.6.0']}:docs/reference/configuration.md").decode()
    sections = {part.split()[0].lower(): part for part in re.split(r"^## ", page, flags=re.M)}
    released = dict(re.findall(r"^\| `([\w.]+)` \| (.*?) \|", sections[process], re.M))
    aliases = dict(re.findall(r"^\| `([\w.]+)` \| `([\w.]+)` \|", sections["aliases"], re.M))
    current = {one.key: one.shown(one.default) for one in PROCESSES[process]}
    kept = released.keys() & current.keys()
    remedies = {key: "is no longer a setting, and can be deleted" for key in released.keys() - kept}
    for key in aliases.keys() & released.keys():
        remedies[aliases[key]] = remedies.get(key, f"was renamed; write {key} instead")

    def error_for(*keys):
        with pytest.raises(InvalidArgument) as refused:
            configured(process, [RawSetting(key, 1, "/etc/magnetar/all.toml") for key in keys])
        return str(refused.value)

    assert {key: current[key] for key in kept} == {key: released[key] for key in kept}
    for key, remedy in remedies.items():
        assert error_for(key) == f"/etc/magnetar/all.toml: {key} {remedy}"
    assert {*remedies} <= {*re.findall(r"[\w.]+", error_for(*kept, *remedies))}


def test_the_outdated_keys_of_all_sources_are_reported_together(tmp_path):
    file = tmp_path / "magnetar.toml"
    file.write_text("[standalone]\nrelays = 5\nbookie.repair.records_a_second = 5\n")
    arguments = ["config", "show", "--config", str(file), "--set", "Read-Ahead-Entries=5"]
    environment = {
        "MAGNETAR_STANDALONE_BOOKIE_IDLE_MARK_S": "1",
        "MAGNETAR_STANDALONE_PRODUCERS_A_TOPIC": "5",
    }

    done = CliRunner().invoke(app, arguments, env=environment)

    assert str(done.exception).splitlines() == [
        "4 keys are outdated:",
        f"  {file}, line 3: bookie.repair.records_a_second was renamed; write"
        " bookie.repair.records_per_second instead",
        "  MAGNETAR_STANDALONE_BOOKIE_IDLE_MARK_S: bookie.idle_mark_s is no longer a setting, and"
        " can be deleted",
        "  MAGNETAR_STANDALONE_PRODUCERS_A_TOPIC: producers_a_topic was renamed; write"
        " MAGNETAR_STANDALONE_PRODUCERS_PER_TOPIC instead",
        "  --set: read_ahead_entries is no longer a setting, and can be deleted",
    ]
