"""Each promise of the guides, with the tests that show it.

A promise is quoted briefly. A test is `FILE::NAME`, without `tests/`, `test_` and `.py`.
"""

from tests.manual.promises import clients, consuming, introduction, protecting, publishing, running

PROMISES = {
    page: promises
    for area in (introduction, publishing, consuming, clients, running, protecting)
    for page, promises in area.PROMISES.items()
}
