from pathlib import Path

import pytest

from bench.console_lists import View, run

PAGE = """<input value="queue-9"><div id="queues" data-live><table><thead><tr></tr></thead>
<tbody><tr><td>queue-1</td></tr><tr><td>queue-2</td></tr></tbody></table>
<nav class="pager" aria-label="Pages of queues">
  <span>1–2 of 1,200</span></nav></div>"""


@pytest.mark.parametrize(
    ("total", "rows", "text", "problem"),
    [
        (1_200, 2, "queue-2", ""),
        (1_201, 2, "", "queues?a=b has a total: 1,200 instead of 1,201"),
        (1_200, 3, "", "queues?a=b has rows: 2 instead of 3"),
        (1_200, 2, "queue-9", "queues?a=b lacks queue-9"),
    ],
)
def test_a_wrong_page_is_noticed(total: int, rows: int, text: str, problem: str) -> None:
    assert View("view", "queues?a=b", total, rows, text).problem_in(PAGE) == problem


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_small_run_finds_all_rows_and_loads_no_topic(tmp_path: Path) -> None:
    measured, _ = run(tmp_path, "", 60)

    connected, restarted = (one.magnetar[0] for one in measured)
    assert (connected["wrong_pages"], connected["topics_loaded_by_pages"]) == (0, 0)
    assert (restarted["wrong_pages"], restarted["loaded_topics"]) == (0, 0)
