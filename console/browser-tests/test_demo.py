"""Each page of the demo, which needs no login."""

import html
import re
from pathlib import Path
from typing import Literal

import pytest
from playwright.sync_api import expect

from accessibility import check_accessibility
from clusters import Cluster, start_demo
from conftest import OpenConsole

# The address of each page, and something that it shows.
PAGES = {
    "overview": (".", "1 proposal waiting"),
    "catalog": ("catalog", "what a customer did lately"),
    "entity": ("projects/shop/entities/customer", "customer_profile@1"),
    "view": ("projects/shop/views/customer_profile", "United Kingdom"),
    "stream": ("projects/shop/streams/invoice_lines", "totals are complete from"),
    "service": ("projects/shop/services/item_ranking_v1", "of its values"),
    "model": ("projects/shop/services/item_ranking_v1?model=example_ranker", "Drift of example_ranker 1"),
    "lookup-choice": ("lookup", "article_ranking_v1"),
    "lookup": ("lookup?project=shop&view=customer_profile&key.customer_id=17850", "United Kingdom"),
    "explain": ("explain?project=shop&view=customer_profile&key.customer_id=17850", "eu-1, eu-2"),
    "editor": ("edit", "Show the plan"),
    "proposals": ("proposals", "Return rates"),
    "proposal": ("proposals/{proposal}", "This affects 1 service"),
    "history": ("revisions", "create project shop"),
    "revision": ("revisions/{revision}", "12 features of customer"),
    "rollback": ("rollback?to=1", "breaks readers"),
    "sources": ("ingestion", "shop.purchases"),
    "source": ("projects/shop/sources/purchases?peek=1", "→ last_purchase@1"),
    "archive": ("ingestion/history", "invoice_lines"),
    "nodes": ("operations", "the region has no gateway"),
    "node": ("operations/nodes/eu-1", "Load of the process"),
    "shards": ("operations/shards", "Committed entries"),
    "workers": ("operations/workers", "peer-server"),
    "quotas": ("operations/quotas", "of 1,000,000"),
    "audit": ("operations/audit", "CreateProposal"),
    "not-found": ("projects/shop/views/item_sale", "item_sales@1"),
}
LOOKS: list[tuple[Literal["light", "dark"], int]] = [
    ("light", 1280),
    ("dark", 390),
    ("dark", 1280),
    ("light", 390),
]


def list_pages(demo: Cluster) -> list[tuple[str, str, str]]:
    proposal = demo.run_json("proposal", "list")[0]["id"]
    revision = demo.run_json("registry", "history", "--project", "shop")[-1]["revision"]
    return [
        (name, path.format(proposal=proposal, revision=revision), text)
        for name, (path, text) in PAGES.items()
    ]


def test_each_page_has_content_and_is_accessible(
    demo: Cluster, open_console: OpenConsole, pytestconfig: pytest.Config
):
    page, folder = open_console(demo), pytestconfig.getoption("--screenshots")
    is_thorough = folder or pytestconfig.getoption("--full")
    for index, (name, path, text) in enumerate(list_pages(demo)):
        page.goto(path)
        expect(page.locator("main")).to_contain_text(text)
        for theme, width in LOOKS if is_thorough else [LOOKS[index % 2]]:
            page.emulate_media(color_scheme=theme)
            page.set_viewport_size({"width": width, "height": 800})
            check_accessibility(page)
            if folder:
                page.screenshot(path=f"{folder}/{name}-{theme}-{width}.png", full_page=True)


def test_each_page_and_each_kind_of_link_works_without_scripts(demo: Cluster, open_console: OpenConsole):
    page = open_console(demo, java_script_enabled=False)
    links = {}
    for _, path, text in list_pages(demo):
        page.goto(path)
        assert text in (page.locator("main").text_content() or ""), path
        for link in map(html.unescape, re.findall(r'href="(/[^"#]*)', page.content())):
            links[re.sub("=[^&]*", "", link)] = link
    assert len(links) > len(PAGES)
    assert [link for link in links.values() if not page.request.get(link).ok] == []
    page.goto("catalog")
    page.get_by_role("searchbox").fill("supply@ revenue_7d")
    page.keyboard.press("Enter")
    expect(page.locator(".hits a")).to_have_text(["item_sales@1:revenue_7d"])


def test_demo_prints_the_address_first_and_plots_follow_the_traffic(demo: Cluster, open_console: OpenConsole):
    assert (demo.folder / "demo.log").read_text().startswith(f"Console: {demo.url}/console/\n")
    page = open_console(demo, "/")
    expect(page).to_have_url(f"{demo.url}/console/")
    expect(page.locator(".plot canvas")).to_have_count(4)
    steps = page.locator("#traffic").get_attribute("data-steps") or ""
    expect(page.locator("#traffic")).not_to_have_attribute("data-steps", steps)
    expect(page.locator(".plot canvas")).to_have_count(4)
    expect(page.locator(".now").first).to_have_text(re.compile(r"^1[0-4](\.5)? a second"))


def test_keyboard_leads_from_a_search_to_the_explanation_of_a_value(demo: Cluster, open_console: OpenConsole):
    page = open_console(demo, "catalog")

    def tab_to(text: str) -> None:
        for _ in range(60):
            page.keyboard.press("Tab")
            if (
                page.evaluate("document.activeElement.ariaLabel ?? document.activeElement.textContent")
                == text
            ):
                return
        pytest.fail(f"the keyboard does not reach {text}")

    tab_to("Search")
    page.keyboard.type("quarter of the DAY")
    expect(page.locator(".hits a")).to_have_text(["customer_profile@1:spend_profile"])
    expect(page).to_have_url(re.compile(r"q=quarter.*DAY"))
    tab_to("customer_profile@1:spend_profile")
    page.keyboard.press("Enter")
    expect(page.locator("tr:target")).to_contain_text("vector<float32, 8>")
    expect(page.locator("#f-country figure.histogram")).to_contain_text('"United Kingdom"')
    tab_to("Look up")
    page.keyboard.press("Enter")
    expect(page.get_by_label("customer_id")).to_be_focused()
    page.keyboard.type("17850\n")
    expect(page.get_by_role("row", name="country")).to_contain_text(
        re.compile(r"United Kingdom\s+PRESENT.*ago\s+eu", re.S)
    )
    tab_to("Explain customer_profile@1:country")
    page.keyboard.press("Enter")
    expect(page.locator("tr:target")).to_contain_text(re.compile(r"United Kingdom.*in eu", re.S))


def test_editor_finds_no_change_in_what_it_opens_and_its_examples_are_valid(
    demo: Cluster, open_console: OpenConsole
):
    page = open_console(demo)
    for it in demo.run_json("registry", "list", "--project", "shop"):
        page.goto(f"edit?project=shop&kind={it['object']}&name={it['name']}")
        page.get_by_role("button", name="Show the plan").click()
        expect(page.locator("#plan")).to_contain_text("No changes")
    for query in "kind=entity", "kind=stream", "kind=view", "kind=service", "kind=service&project=other":
        page.goto(f"edit?{query}")
        page.get_by_role("button", name="Show the plan").click()
        expect(page.get_by_role("button", name="Apply")).to_be_visible()


@pytest.mark.long
def test_region_that_is_cut_off_falls_behind_and_catches_up(tmp_path: Path, open_console: OpenConsole):
    with start_demo(tmp_path, "--regions", "3", "--nodes", "1", "--cut", "eu:20s") as demo:
        page = open_console(demo, "?notices=all")
        attention, regions = page.locator("#attention"), page.locator("#regions")
        expect(attention).to_contain_text(re.compile(r"region eu is 1\d\ss behind us"))
        expect(attention).to_contain_text("region ap does not answer eu")
        expect(page.locator("#region-us")).to_contain_text(re.compile(r"no answer.*eu\s+unknown", re.S))
        check_accessibility(page)
        expect(regions.locator(".link.good")).to_have_count(6)
        expect(attention).not_to_contain_text("behind")
