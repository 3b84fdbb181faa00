"""The reference of policies is derived from the table, so it cannot go stale."""

from pathlib import Path

from tenants.partition_range import AUTO_RESIZE
from tenants.policies import INT64_MAX, SETTINGS, Setting

REFERENCE = Path(__file__).resolve().parents[2] / "docs/reference/policies.md"


def row(setting: Setting) -> str:
    """The setting's line of the reference."""
    bounds = "true, false"
    if setting.minimum is not None and setting.maximum is not None:
        unbounded = setting.maximum >= INT64_MAX // 60_000
        bounds = f"from {setting.minimum:,}" + ("" if unbounded else f" to {setting.maximum:,}")
    default = str(setting.default).lower() if setting.type is not int else f"{setting.default:,}"
    if setting.type is str:
        default, bounds = "none", "a range, off" if setting.name == AUTO_RESIZE else "names"
    elif setting.choices:
        bounds = ", ".join(setting.choices)
    level = setting.narrowest.name.lower()
    return f"| `{setting.name}` | {default} | {bounds} | {level} | {setting.doc} |"


def test_the_reference_shows_every_setting_as_it_is() -> None:
    first_section = REFERENCE.read_text().partition("\n## ")[0]
    shown = [line for line in first_section.splitlines() if line.startswith("| `")]

    assert shown == [row(setting) for setting in SETTINGS]
