"""Which filters are known to accept everything that another accepts."""

import pytest

from broker.selector import includes, parse_filter, widened

WIDER = [
    (("a", "x = 1"), ("", "")),
    (("a", ""), ("a || b", "")),
    (("a", "x = 1"), ("", "x=1")),
    (("a", "x = 1"), ("a", "")),
    (("", "x = 1"), ("", "x = 1 OR y = 2")),
    (("", "x = 1 AND y = 2 AND z = 3"), ("", "z = 3 AND x = 1")),
    (("", "x = 'eu' OR x = 'us'"), ("", "x IN ('us', 'eu', 'uk')")),
    (("", "x IN (1, 2) AND y = 2"), ("", "y = 2 AND x IN (1, 2, 3)")),
    (("", "x > 100"), ("", "x >= 50.5")),
    (("", "x <= 1"), ("", "x < 2")),
    (("", "x > 2"), ("", "x >= 2")),
    (("", "x < 2"), ("", "x <= 2")),
]
UNRELATED = [
    (("a", ""), ("b", "")),
    (("a", ""), ("", "x = 1")),
    (("", "x = 1"), ("", "y IN (1, 2)")),
    (("", "x <> 1"), ("", "x IN (1, 2)")),
    (("", "x > 100"), ("", "y > 50")),
    (("", "x > 100"), ("", "x < 50")),
    (("", "x > '100'"), ("", "x > '50'")),
]


@pytest.mark.parametrize(("narrow", "wide"), WIDER)
def test_a_wider_filter_includes_the_narrower_one_and_not_the_reverse(narrow, wide):
    assert includes(parse_filter(*wide), parse_filter(*narrow))
    assert not includes(parse_filter(*narrow), parse_filter(*wide))


@pytest.mark.parametrize(("one", "other"), UNRELATED)
def test_unrelated_filters_do_not_include_each_other(one, other):
    assert not includes(parse_filter(*one), parse_filter(*other))
    assert not includes(parse_filter(*other), parse_filter(*one))


@pytest.mark.parametrize(("one", "other"), [*WIDER, *UNRELATED, (("a", "x = 1"), ("b", "y = 2"))])
def test_a_widened_filter_includes_both(one, other):
    filters = parse_filter(*one), parse_filter(*other)
    assert all(includes(widened(*filters), part) for part in filters)


def test_deeply_nested_filters_are_compared():
    def nested(name):
        text = name
        for level in range(10):
            text = f"{name}{level} OR ({name}_{level} AND ({text}))"
        return parse_filter("", text)

    assert not includes(nested("a"), nested("b"))
