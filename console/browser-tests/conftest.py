"""The browser, and the clusters that several tests share."""

import os
import shutil
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from playwright.sync_api import Browser, Page, expect, sync_playwright

from clusters import DEADLINE_SECONDS, Cluster, Region, start_demo, start_region

expect.set_options(timeout=DEADLINE_SECONDS * 1_000 / 2)

OpenConsole = Callable[..., Page]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--full", action="store_true", help="also run the long tests")
    parser.addoption("--screenshots", metavar="FOLDER", help="save each page in both themes and widths")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not config.getoption("--full"):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("long")])
        items[:] = [item for item in items if not item.get_closest_marker("long")]


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    program = shutil.which(os.environ.get("ATOLL_BROWSER", "chromium"))
    assert program, "Chromium is missing: install it, or name it in ATOLL_BROWSER"
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program)


@pytest.fixture
def open_console(browser: Browser) -> Iterator[OpenConsole]:
    """Opens a page as a new user, and logs in if there is a token.

    The test fails if a script fails, breaks the content security policy, or calls another host.
    """
    pages, problems = [], []

    def open_page(cluster: Cluster, path: str = "", token: str | None = None, **options: Any) -> Page:
        page = browser.new_page(base_url=f"{cluster.url}/console/", **options)
        page.set_default_timeout(DEADLINE_SECONDS * 1_000)
        pages.append(page)
        page.on("pageerror", lambda error: problems.append(error.message))
        page.on("console", lambda it: problems.append(it.text) if "Content Security" in it.text else None)
        page.on(
            "request", lambda it: None if it.url.startswith("http://127.0.0.") else problems.append(it.url)
        )
        page.goto(path or ".")
        if token:
            page.get_by_label("Access token").fill(token)
            page.get_by_role("button", name="Log in").click()
            expect(page.get_by_role("button", name="Log out")).to_be_visible()
        return page

    yield open_page
    for page in pages:
        page.close()
    assert problems == []


@pytest.fixture(scope="module")
def demo(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with start_demo(tmp_path_factory.mktemp("demo")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def region(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Region]:
    with start_region(tmp_path_factory.mktemp("region")) as cluster:
        yield cluster
