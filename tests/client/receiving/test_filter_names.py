"""Names in filters that are probably mistakes."""

import pytest

from magnetar.cli.messaging.filters import (
    MESSAGE_FIELDS,
    checked_filter,
    checked_tags,
    misspelt_fields,
    needlessly_quoted_names,
)


@pytest.mark.parametrize(
    ("text", "doubtful"),
    [
        ("Tag = 'a' AND price > 1", ["Tag"]),
        ("publishTime > 0 OR SEQUENCE_ID = 1", ["publishTime", "SEQUENCE_ID"]),
        ("tags IN ('a')", ["tags"]),
        ("JMSPriority > 4", ["JMSPriority"]),
        ("TAGS = 'a' AND KEYS = 'b'", []),
        ("tag = 'Tag' AND \"Tag\" = 'x'", []),
        ("price > 100 AND region IN ('eu', 'us') AND keyboard = 'de'", []),
        ("", []),
    ],
)
def test_names_are_doubtful_that_nearly_mean_what_a_message_has(
    text: str, doubtful: list[str]
) -> None:
    assert misspelt_fields(text) == doubtful


@pytest.mark.parametrize(
    ("text", "doubtful"),
    [
        ('region = "eu"', ["eu"]),
        ('region IN ("eu", "us")', ["eu", "us"]),
        ('"two words" = 1 AND "key" = \'a\'', []),
        ("name = 'the \"eu\"'", []),
        ("a = 'x'", []),
    ],
)
def test_text_in_double_quotes_is_doubtful_where_a_name_needs_none(
    text: str, doubtful: list[str]
) -> None:
    assert needlessly_quoted_names(text) == doubtful


def test_warnings_say_how_text_and_several_tags_are_written(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert checked_filter('region = "eu"') == 'region = "eu"'
    assert checked_tags("order, refund") == "order, refund"
    assert checked_tags("order || refund") == "order || refund"

    assert capsys.readouterr().err.splitlines() == [
        "--filter: \"eu\" means the property eu; for a string, write 'eu'",
        "--tags: a comma does not separate tags; to match any of several, write 'order || refund'",
    ]


def test_a_warning_says_what_there_is_and_changes_nothing(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert checked_filter("Tag = 'a'") == "Tag = 'a'"

    assert "Tag is treated as a property" in capsys.readouterr().err


def test_the_names_are_those_of_the_broker() -> None:
    from broker.selector.expression import FieldName

    assert {*MESSAGE_FIELDS} == {field.value for field in FieldName}
