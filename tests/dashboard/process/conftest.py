"""One browser for the tests of a file, and a new tab for each test."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest
from helpers_browser import Page, obstacle, opened_page


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    if reason := obstacle():
        if os.environ.get("PARALLELZ_REQUIRE_SERVICES"):
            pytest.fail(reason)
        pytest.skip(reason)
    with opened_page("about:blank", tmp_path_factory.mktemp("browser")) as opened:
        yield opened


@pytest.fixture
def page(browser: Page) -> Iterator[Page]:
    """Return an empty page, and check at the end that it had no errors."""
    browser.resize(1400, 900)
    yield browser
    problems = browser.problems()
    browser.renew()
    assert problems == []
