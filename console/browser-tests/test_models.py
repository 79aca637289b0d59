"""An ML engineer finds planted faults in real articles, on the demo's three nodes."""

import re
from datetime import UTC, datetime

import atoll
import numpy as np
import pyarrow.parquet
import pytest
from playwright.sync_api import Page, expect

from accessibility import check_accessibility
from clusters import ROOT, Cluster, wait_for
from conftest import OpenConsole

COUNT = 2_000
DEFINITIONS = """project: news
entities: [{ name: article, keys: [{ name: article_id, type: int64 }] }]
views:
  - name: content
    entity: article
    features:
      - { name: words, type: int64, default: 0 }
      - { name: polarity, type: float64, checks: { max: 1 } }
      - { name: topics, type: "vector<float32, 2>" }
services:
  - { name: shifted, features: ["content:*"], log: 100% }
  - { name: flooded, features: ["content:*"] }
"""


def reload_until(page: Page, text: str) -> None:
    def shows_text() -> bool:
        page.reload()
        return text in page.locator("main").inner_text()

    wait_for(f"the page to say {text}", shows_text)


def test_planted_faults_lead_from_the_overview_to_their_features(
    demo: Cluster, open_console: OpenConsole, pytestconfig: pytest.Config
):
    page = open_console(demo)

    def check_looks(name: str) -> None:
        for theme in "light", "dark":
            page.emulate_media(color_scheme=theme)
            check_accessibility(page)
            if folder := pytestconfig.getoption("--screenshots"):
                page.screenshot(path=f"{folder}/{name}-{theme}.png", full_page=True)

    news = pyarrow.parquet.read_table(ROOT / "examples/data/news_articles.parquet").slice(0, COUNT)
    articles = {
        "article_id": np.arange(COUNT),
        "words": news["n_tokens_content"].to_numpy().astype(np.int64),
        "polarity": news["global_sentiment_polarity"].to_numpy(),
        "topics": np.column_stack([news["num_imgs"], news["num_hrefs"]]).astype(np.float32),
    }
    random = np.random.default_rng(0)
    demo.apply(DEFINITIONS)
    with atoll.Client(f"127.0.0.1:{demo.port}", project="news") as client:
        client.write("content", articles, timeout=60)
        examples = {"article_id": np.arange(COUNT), "event_time": [datetime.now(UTC)] * COUNT}
        manifest = client.training_set(examples, "shifted", progress=False).manifest
        for service in "shifted", "flooded":
            client.register_model("ranker", version="7", manifest=manifest, service=service)

        for article in random.integers(2 * COUNT, size=300):
            client.lookup("flooded", rows={"article_id": [article]}, timeout=30)
        shifted = client.write("content", articles | {"polarity": articles["polarity"] + 1}, timeout=60)
        for article in random.integers(COUNT, size=300):
            client.lookup(
                "shifted",
                rows={"article_id": [article]},
                consistency_token=shifted.consistency_token,
                timeout=30,
            )
        client.skew_report("shifted", since="1h")

        page.goto("?notices=all")
        reload_until(page, "in 1 column of service shifted")
        reload_until(page, "in 3 columns of service flooded")
        expect(page.locator("#services").get_by_role("row", name="flooded")).to_contain_text("drifted")
        check_looks("overview-with-drift")

        page.locator("#services").get_by_role("link", name="shifted").click()
        rows = page.locator("#drift tbody tr")
        expect(rows.first).to_contain_text(re.compile(r"content:polarity.*drifted", re.S))
        expect(rows.locator(".badge")).to_have_text(["drifted", "stable", "stable"])
        expect(rows.get_by_role("img")).to_have_count(3)
        expect(page.locator("#skew")).to_contain_text("in 900 values, of which 0 had no known cause")
        check_looks("service-with-drift")

        page.goto("projects/news/services/flooded")
        words = page.locator("#drift").get_by_role("row", name="content:words")
        expect(words.locator("[data-label=Defaults]")).to_have_text(re.compile(r"^\s*[45]\d"))

        poisoned = articles | {"topics": np.full((COUNT, 2), np.nan, np.float32)}
        client.replace("content", poisoned)
        page.goto("projects/news/views/content")
        reload_until(page, "NaN or infinite")
        expect(page.locator("#f-topics")).to_contain_text("NaN or infinite")
        expect(page.get_by_role("img", name="topics over time")).to_be_visible()
        expect(page.locator("main")).to_contain_text(re.compile("replace", re.I))
        check_looks("view-with-nan")


def test_catalog_sorts_by_the_column_that_was_clicked(demo: Cluster, open_console: OpenConsole):
    page = open_console(demo, "catalog?project=shop&kind=view")
    for _ in range(2):
        order = page.get_by_role("columnheader", name="Rows").get_attribute("aria-sort")
        page.get_by_role("columnheader", name="Rows").get_by_role("link").click()
        heading = page.get_by_role("columnheader", name="Rows")
        expect(heading).to_have_attribute("aria-sort", "ascending" if order else "descending")
        counts = [int(re.sub(r"\D", "", it)) for it in page.locator("[data-label=Rows]").all_inner_texts()]
        assert len(set(counts)) > 2 and counts == sorted(counts, reverse=not order)
