"""The cookbook's programs, run as they are written. Each Python block is a complete program."""

import re
import sys
from pathlib import Path

import pytest

from tests.documented_programs import REPOSITORY, run, url
from tests.manual.client_guides import CLIENT_GUIDES, MOVE

DOCS = REPOSITORY / "docs"
COOKBOOK = DOCS / "cookbook"
GUIDES = sorted(
    page
    for folder in (COOKBOOK, CLIENT_GUIDES)
    for page in folder.glob("*.md")
    if page.name != "README.md"
)
PAGES = [
    *GUIDES,
    *sorted(DOCS.glob("reference/behaviour/*.md")),
    DOCS / "reference/client_limits.md",
]
OTHER_LANGUAGES = (COOKBOOK / "http.md", COOKBOOK / "grpc.md")
"""test_other_languages.py runs these pages."""
RECIPES = COOKBOOK / "recipes.md"
"""test_order_service.py and test_quix_streams.py run its programs."""


def text_of(page: Path) -> str:
    """Return a page without the steps for moving over, which have their own tests."""
    return MOVE.sub("", page.read_text()) if page.parent == CLIENT_GUIDES else page.read_text()


def name_of(page: Path) -> str:
    """A guide and its page in the reference have the same file name."""
    return f"{page.stem}-behaviour" if page.parent.name == "behaviour" else page.stem


BLOCK = re.compile(r"^```python\n(.*?)^```", re.S | re.M)
PROGRAMS = [
    pytest.param(text, id=f"{name_of(page)}-{number}")
    for page in PAGES
    for number, text in enumerate(BLOCK.findall(text_of(page)))
]

SHELL = re.compile(r"^```sh\n(.*?)^```", re.S | re.M)
SESSIONS = [
    pytest.param("".join(blocks), id=name_of(page))
    for page in PAGES
    if page not in OTHER_LANGUAGES and (blocks := SHELL.findall(text_of(page)))
]

SESSION_LIMIT_S = 480
"""A session may start two dozen processes, and each takes seconds on a busy machine."""

TOPIC = re.compile(
    r"\b(?:create_producer|subscribe|create_reader|create_puller|on|reply|request|create)\("
    r'\s*"([^"]+)"|magnetar (?:produce|consume|read|pull) ([\w-]+)'
)
"""Finds the topics that a program or a shell session names."""

TIMES = [1, pytest.param(2, marks=pytest.mark.slow)]
"""Programs must also work when a reader runs them a second time."""

__all__ = ["url"]


def test_every_page_is_listed_and_has_a_program_that_runs() -> None:
    unlisted = [
        page for page in GUIDES if f"({page.name})" not in page.with_name("README.md").read_text()
    ]

    assert unlisted == []
    assert {page for page in GUIDES if not BLOCK.search(text_of(page))} == {
        *OTHER_LANGUAGES,
        RECIPES,
    }


@pytest.mark.parametrize("program", PROGRAMS)
def test_program_uses_a_client(program: str) -> None:
    """Without this check, a fragment that only defines or imports something would pass."""
    assert re.search(r"^asyncio\.run\(|^with .*\bClient\(|^if __name__ ==", program, re.M)


@pytest.mark.extended
@pytest.mark.parametrize("times", TIMES)
@pytest.mark.parametrize("program", PROGRAMS)
def test_program_runs(program: str, times: int, url: str, tmp_path: Path) -> None:
    file = tmp_path / "program.py"
    file.write_text(program)

    for _ in range(times):
        run(sys.executable, "-W", "error", str(file), url=url)


def test_pages_do_not_share_topics() -> None:
    """With shared topics, running one page would change the results of another."""
    used: dict[str, set[str]] = {}
    for page in PAGES:
        for text in BLOCK.findall(text_of(page)) + SHELL.findall(text_of(page)):
            for found in TOPIC.finditer(text):
                used.setdefault(found[1] or found[2], set()).add(page.name)

    assert len(used) > len(GUIDES)
    assert {topic: pages for topic, pages in used.items() if len(pages) > 1} == {}


@pytest.mark.extended
@pytest.mark.timeout(SESSION_LIMIT_S + 30)
@pytest.mark.parametrize("times", TIMES)
@pytest.mark.parametrize("session", SESSIONS)
def test_shell_session_runs(session: str, times: int, url: str) -> None:
    """Run all shell blocks of a page in one shell."""
    magnetar = f'magnetar() {{ "{sys.executable}" -m magnetar "$@"; }}'

    run("bash", "-euc", f"{magnetar}\n" + f"{session}\n" * times, url=url, limit_s=SESSION_LIMIT_S)
