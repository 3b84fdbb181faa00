"""The table of promises agrees with the pages and with the tests."""

import re
from pathlib import Path

from tests.manual.promises import PROMISES

TESTS = Path(__file__).resolve().parents[1]
DOCS = TESTS.parent / "docs"
GUIDES = ("concepts", "tutorials", "cookbook", "clients", "operating", "reference/behaviour")
PROMISING = re.compile(
    r"\b(never|always|(at least|exactly) once|without (any )?los(s|ing)"
    r"|(loses?|miss(es)?) (nothing|none|no \w+)"
    r"|(nothing|none|no \w+) (is|are|gets?|can be) (ever )?(lost|missed|skipped|\w+ twice))\b",
    re.IGNORECASE,
)


def sentences(text: str) -> list[str]:
    """Return the sentences, list items and table rows of a page, without its code blocks."""
    prose = re.sub(r"```.*?```", "", text, flags=re.DOTALL).replace("**", "")
    return [
        sentence
        for block in re.split(r"\n\s*\n|\n(?=\s*(?:[-|#]|\d+\.) )", prose)
        for sentence in re.split(r"(?<=[.!?]) (?=[A-Z`\[(])", " ".join(block.split()))
    ]


def unlisted(text: str, quotations: list[str]) -> list[str]:
    return [
        one
        for one in sentences(text)
        if PROMISING.search(one) and not any(quoted in one for quoted in quotations)
    ]


def exists(test: str) -> bool:
    file, _, name = test.partition("::")
    path = (TESTS / file).with_name(f"test_{Path(file).name}.py")
    return path.exists() and f"def test_{name}(" in path.read_text()


def test_a_new_promise_is_noticed():
    page = "It **never**\nfails. Nothing is\nlost.\n- No row is stored twice\n```\nalways\n```"

    assert unlisted(page, ["never fails"]) == ["Nothing is lost.", "- No row is stored twice"]


def test_every_promise_is_in_the_table():
    missing = [
        f"{page.relative_to(DOCS)}: {sentence}"
        for folder in GUIDES
        for page in sorted((DOCS / folder).glob("*.md"))
        for sentence in unlisted(page.read_text(), [*PROMISES.get(f"{folder}/{page.name}", ())])
    ]

    assert not missing, "add these to promises/, with their tests:\n" + "\n".join(missing)


def test_every_quotation_is_on_its_page():
    gone = [
        f"{page}: {quoted}"
        for page, promises in PROMISES.items()
        for quoted in promises
        if not any(quoted in one for one in sentences((DOCS / page).read_text()))
    ]

    assert gone == []


def test_every_named_test_exists():
    named = {
        test
        for promises in PROMISES.values()
        for tests in promises.values()
        for test in tests.split()
    }

    assert [test for test in sorted(named) if not exists(test)] == []
