"""The YAML of `magnetar export` and `apply`, without a broker."""

import pytest
import yaml

from magnetar.cli.formats import Format
from magnetar.cli.resources import yaml_file
from magnetar.cli.resources.yaml_file import format_file, parse_file

NAMES = ["no", "1e3", "007", "null", "~", "1_0", "12:30", "2026-01-01", "é"]
BOMB = "a0: &a0 [x, x]\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(60))


@pytest.fixture(params=["libyaml", "python"], autouse=True)
def parser(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "python":
        monkeypatch.delattr(yaml, "CSafeLoader", raising=False)
        monkeypatch.delattr(yaml, "CSafeDumper", raising=False)


def test_unquoted_names_keep_their_spelling() -> None:
    users = "".join(f"  {name}:\n    groups:\n    - {name}\n" for name in NAMES)
    file = parse_file(f"version: 1\nusers:\n{users}".encode())
    assert not file.mistakes
    assert file.document["users"] == {name: {"groups": [name]} for name in NAMES}


def test_any_text_is_written_so_that_it_is_read_back() -> None:
    texts = [*NAMES, "<<", "", "*", " a", "a\r\nb", "\x1b[2J", "\x85\u2028", "😀", "#", "x" * 2000]
    document = {"version": 1, "tenants": {"t": {"properties": {text: text for text in texts}}}}
    written = format_file(document)
    assert parse_file(written.encode()).document == yaml.safe_load(written) == document
    assert "'1e3'" in written
    assert "\x1b" not in written


@pytest.mark.parametrize("name", ["1e3", "089", "0o17", "12345e67", "-.5", "0x1F", ".NaN", "y"])
def test_what_any_version_of_yaml_would_misread_is_quoted(name: str) -> None:
    for written in (Format.YAML.document({name: [name]}), format_file({name: [name]})):
        assert written.count(f"'{name}'") == 2


def test_anchors_share_values_and_own_keys_win() -> None:
    file = parse_file(b"""
version: 1
tenants:
  a: {limits: &small {max_users: 1, max_topics: 2}}
  b: {limits: {max_users: null, <<: *small}}
""")
    assert not file.mistakes
    assert file.document["tenants"]["b"]["limits"] == {"max_users": None, "max_topics": "2"}


@pytest.mark.parametrize(
    ("text", "line", "words"),
    [
        ("", 1, "version is missing"),
        ("\nversion: 2", 2, "unknown version"),
        ("version: 1\ntenant: {}", 2, "did you mean tenants"),
        ("version: 1\nusers:\n  a:\n  'a':", 4, "already in line 3"),
        ("version: 1\nusers:\n  a: {password: hunter2}", 3, "password_env"),
        ("version: 1\npolicies:\n  retention_minutes:\n", 3, "no value"),
        ("version: 1\nusers: [a]", 2, "must be a mapping"),
        ("version: 1\nusers:\n\ta:", 3, "not tabs"),
        ("version: 1\nusers: a: b", 2, "quote other colons"),
        ("version: 1\nusers: *\n", 2, "in quotes"),
        ("```yaml\nversion: 1\n```", 1, "quote text that begins with"),
        ("version: 1\n---\nversion: 1", 3, "second document"),
        ("version: 1\nusers: !!python/name:os.getcwd ''", 2, "tags"),
        ("version: 1\nusers: &a {b: *a}", 2, "unknown alias"),
        ("version: 1\n\0", 2, "UTF-8"),
        ("version: 1\n# é", 2, "UTF-8"),
        pytest.param("a: " + "[" * 100_000, 1, "nest", id="deep"),
        pytest.param("\n[[1, 2],\n *never_read", 2, "version is missing", id="array"),
        pytest.param(BOMB, 15, "aliases", id="bomb"),
    ],
)
def test_a_mistake_has_its_line(text: str, line: int, words: str) -> None:
    (mistake,) = parse_file(text.encode("cp1252")).mistakes
    assert mistake.line == line
    assert words in mistake.text
    assert "hunter2" not in mistake.text


def test_reading_ends_at_the_limit_of_values(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(yaml_file, "MAX_VALUES", 7)
    at_the_limit = b"version: 1\nusers:\n  a: {}\n"

    (mistake,) = parse_file(at_the_limit + b"  b: {}\n  c: *never_read").mistakes

    assert not parse_file(at_the_limit).mistakes
    assert mistake == (4, "the file has over 7 keys and values; use one for each tenant")


@pytest.mark.skipif(not yaml.__with_libyaml__, reason="only libyaml refuses surrogates")
@pytest.mark.parametrize("parser", ["libyaml"], indirect=True)
def test_an_escape_that_only_json_has_gets_a_remedy() -> None:
    (mistake,) = parse_file(rb'{"version": 1, "users": {"\ud83d\ude00": {}}}').mistakes
    assert "write the character itself" in mistake.text
