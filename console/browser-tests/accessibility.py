"""Checks a page with axe-core, and that it fits its window."""

import os
from pathlib import Path

from playwright.sync_api import Page

FIND_PROBLEMS = """async () => {
    const { violations } = await axe.run({ resultTypes: ["violations"], preload: false });
    const problems = violations
        .filter((violation) => ["serious", "critical"].includes(violation.impact))
        .map((violation) => `${violation.help}: ${violation.nodes[0].html}`);
    return document.documentElement.scrollWidth > innerWidth ? [...problems, "it is too wide"] : problems;
}"""


def check_accessibility(page: Page) -> None:
    if not page.evaluate("'axe' in window"):
        page.evaluate(Path(os.environ["ATOLL_AXE"]).read_text())
    assert page.evaluate(FIND_PROBLEMS) == [], page.url
