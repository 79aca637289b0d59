"""Logins, changes and failures in a secure region of three processes. Each test has a project of its own."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from accessibility import check_accessibility
from clusters import PROGRAM, ROOT, Region, find_ports, start_region, wait_for
from conftest import OpenConsole

MARKUP = '<b id=injected>"bold"</b> & \''


def define(project: str, ttl: str = "30d", owner: str = "growth") -> str:
    return f"""project: {project}
entities: [{{ name: user, keys: [{{ name: user_id, type: string }}] }}]
views:
  - name: {project}_activity
    entity: user
    ttl: {ttl}
    owner: {json.dumps(owner)}
    features: [{{ name: clicks, type: int64, default: 7 }}, {{ name: note, type: string }}]
services: [{{ name: {project}_model, owner: ranking, features: ["{project}_activity:*"] }}]
"""


def show_plan(page: Page, definitions: str) -> None:
    page.goto("edit")
    page.get_by_label("Definitions").fill(definitions)
    click(page, "Show the plan")


def click(page: Page, button: str) -> None:
    page.get_by_role("button", name=button, exact=True).click()


def read_ttl(region: Region, project: str) -> str:
    return region.run_json("registry", "show", f"{project}_activity", "--project", project)[0]["definition"][
        "ttl"
    ]


def test_login_needs_a_valid_token_and_ends_with_it(region: Region, open_console: OpenConsole):
    page = open_console(region, "operations/workers")
    expect(page.get_by_role("heading")).to_have_text("Log in")
    page.get_by_label("Access token").fill("letmein")
    click(page, "Log in")
    expect(page.get_by_role("alert")).to_contain_text("token")
    check_accessibility(page)
    assert "lab" not in page.locator("body").inner_text()

    page.get_by_label("Access token").fill(region.create_token("visitor", "reader", None))
    click(page, "Log in")
    expect(page).to_have_url(re.compile("/console/operations/workers$"))
    (cookie,) = page.context.cookies()
    assert (cookie.get("httpOnly"), cookie.get("sameSite"), cookie.get("path")) == (
        True,
        "Strict",
        "/console",
    )
    policy = page.request.get(".").headers["content-security-policy"]
    assert "default-src 'none'; script-src 'self';" in policy and "unsafe" not in policy
    assert page.request.get("login?next=//example.com/", max_redirects=0).headers["location"] == "/console/"

    (token,) = [it for it in region.run_json("token", "list") if it["name"] == "visitor"]
    region.run("token", "revoke", token["id"])
    expect(page.get_by_role("alert")).to_contain_text("revoked")

    page = open_console(region, token=region.admin_token)
    click(page, "Log out")
    expect(page.get_by_role("heading")).to_have_text("Log in")
    assert page.context.cookies() == []


def test_other_site_can_link_to_a_page_and_cannot_send_a_form(region: Region, open_console: OpenConsole):
    page = open_console(region, token=region.admin_token)
    # Another port is the same site for cookies, but another origin.
    for other_origin in "http://127.0.0.1:9999/", "http://127.0.0.2:9999/":
        html = f"""<a href="{region.url}/console/catalog">link</a>
            <form method=post action="{region.url}/console/edit">
            <input name=text value=x><button>send</button></form>"""
        page.route(
            other_origin, lambda route, _, html=html: route.fulfill(body=html, content_type="text/html")
        )
        page.goto(other_origin)
        page.get_by_text("link").click()
        expect(page.get_by_role("heading", level=1)).to_have_text("Catalog")
    page.goto("http://127.0.0.1:9999/")
    click(page, "send")
    expect(page.get_by_role("alert")).to_contain_text("a page of another site may not make this call")
    headers = {"origin": "http://other.example", "authorization": f"Bearer {region.admin_token}"}
    for path in "/v1/registry/apply", "/v1/write", "/console/login", "/console/logout":
        assert page.request.post(path, headers=headers, data="{}").status == 403, path


def test_service_shows_its_lineage_and_takes_a_vector(region: Region, open_console: OpenConsole):
    region.apply("""project: ranker
entities: [{ name: user, keys: [{ name: user_id, type: string }] }]
views:
  - name: taste
    entity: user
    features: [{ name: embedding, type: "vector<float32, 2>" }, { name: friend, type: string }]
services:
  - name: feed
    features: ["taste:friend", { features: "taste:friend", as: other, keys: { user_id: "taste:friend" } }]
    inputs: ["taste:embedding", "request:query"]
    request: [{ name: query, type: "vector<float32, 2>" }]
    computed: [{ name: score, expression: "dot(taste:embedding, query)" }]
""")
    region.write("ranker", "taste", {"user_id": "ann", "embedding": [1, 2], "friend": "bo"})
    page = open_console(region, "projects/ranker/services/feed", region.admin_token)
    expect(page.locator("#lineage .current code")).to_have_text(["user_id", "dot(taste:embedding, query)"])
    expect(page.locator("#lineage")).to_contain_text("2 inputs that it does not return")
    check_accessibility(page)

    page.goto("lookup?project=ranker&service=feed")
    page.get_by_label("user_id").fill("ann")
    page.get_by_label("query").fill("[0.5, 100]")
    click(page, "Look up")
    expect(page.get_by_role("row", name="computed:score")).to_contain_text("200.5")
    expect(page.get_by_label("Explain other:friend")).to_have_attribute("href", re.compile("user_id=bo"))


def test_reader_of_one_project_sees_nothing_of_another(region: Region, open_console: OpenConsole):
    region.apply(define("mine"))
    region.apply(define("secret"))
    (region.folder / "change.yaml").write_text(define("secret", ttl="1d"))
    proposal = region.run_json("proposal", "create", "change.yaml")[0]["id"]
    revision = region.run_json("registry", "history", "--project", "secret")[0]["revision"]
    # An administrator has just loaded what all consoles share.
    open_console(region, token=region.admin_token).goto("operations")
    page = open_console(region, token=region.create_token("ann", "reader", "mine"))
    expect(page.locator(".hits a")).to_have_text(["mine_activity@1", "mine_model", "user"])
    expect(page.get_by_role("navigation", name="Sections")).not_to_contain_text("Operations")

    for path in "catalog?q=s", "lookup", "proposals", "revisions", "ingestion", "ingestion/history", "edit":
        response = page.request.get(path)
        assert response.ok and "secret" not in response.text(), path
    refused = [
        "catalog?project=secret",
        "projects/secret/views/secret_activity",
        "projects/secret/services/secret_model",
        "projects/secret/entities/user",
        "projects/secret/sources/any",
        "lookup?project=secret&service=secret_model&key.user_id=1",
        "explain?project=secret&view=secret_activity&key.user_id=1",
        "edit?project=secret&kind=view&name=secret_activity",
        f"edit?proposal={proposal}",
        f"proposals/{proposal}",
        f"revisions/{revision}",
        f"revisions/{revision}?project=mine",
        "revisions?project=secret",
        "rollback?to=1",
        *(f"operations{it}" for it in ["", "/shards", "/workers", "/quotas", "/audit"]),
    ]
    for path in refused:
        response = page.request.get(path)
        assert response.status in (400, 403, 404), path
        assert not re.search("secret_|growth|eu-1", response.text()), path

    # Errors suggest no other project, and quote no change of one.
    page = open_console(region, "catalog", region.create_token("bo", "registrar", "secrets"))
    for path in "catalog?project=secrets", "lookup?project=secrets&service=a", "projects/secrets/views/a":
        assert not re.search(r"secret\b|mine", page.request.get(path).text()), path
    show_plan(page, define("secrets"))
    region.apply(define("secret", owner="hidden"))
    region.apply(define("secrets", ttl="1d"))
    click(page, "Apply")
    expect(page.get_by_role("alert")).to_contain_text("create project secrets")
    expect(page.get_by_role("alert")).not_to_contain_text(re.compile(r"secret[_\s]|hidden"))
    click(page, "Apply")
    expect(page.locator("main")).to_contain_text("The changes are applied")


def test_texts_of_users_are_never_markup(region: Region, open_console: OpenConsole):
    view = define("marks", owner=MARKUP).replace(
        "    ttl:", f"    description: {json.dumps(MARKUP)}\n    tags: [{json.dumps(MARKUP)}]\n    ttl:"
    )
    region.apply(view)
    region.write("marks", "marks_activity", {"user_id": MARKUP, "note": MARKUP})
    page = open_console(region, token=region.create_token(MARKUP, "admin", None))

    def check(count: int) -> None:
        """The name of the user is on each page."""
        assert page.locator("#injected").count() == 0, page.url
        assert (page.locator("body").text_content() or "").count("<b id=injected>") > count, page.url

    page.goto("catalog?project=marks")
    check(3)
    page.get_by_role("link", name="marks_activity@1").click()
    check(5)
    page.get_by_label("Sample rows").get_by_role("link").click()
    expect(page.get_by_label("user_id")).to_have_value(MARKUP)
    check(1)
    page.get_by_role("link", name="Explain marks_activity@1:note").click()
    check(2)
    show_plan(
        page,
        view.replace("30d", "31d").replace("owner: ranking", f"owner: {json.dumps(MARKUP)}")
        + f"# </textarea>{MARKUP}",
    )
    check(4)
    page.get_by_label("Reason").fill(MARKUP)
    click(page, "Propose")
    check(4)
    page.get_by_label("Comment").fill(MARKUP)
    click(page, "Reject")
    check(6)
    for path in (
        "proposals",
        "revisions",
        "operations/audit",
        f"projects/marks/views/{MARKUP.replace('/', '')}",
    ):
        page.goto(path)
        check(1)


def test_lookup_shows_why_a_value_is_missing(region: Region, open_console: OpenConsole):
    region.apply(define("status", ttl="36500d"))
    region.write(
        "status",
        "status_activity",
        {"user_id": "a", "clicks": 2**53 + 1, "note": None, "event_time": "2020-01-01T00:00:00Z"},
    )
    page = open_console(region, "lookup?project=status&service=status_model", region.admin_token)

    def look_up(key: str, clicks: str, note: str) -> None:
        page.get_by_label("user_id").fill(key)
        click(page, "Look up")
        expect(page.get_by_role("row", name="clicks")).to_contain_text(re.compile(clicks, re.S))
        expect(page.get_by_role("row", name="note")).to_contain_text(note)

    look_up("a", r"9007199254740993\s+PRESENT.*days\sago\s+eu", "NULL_VALUE")
    look_up("b", r"7\s+NOT_FOUND\s+default", "NOT_FOUND")
    look_up("", r"7\s+NOT_FOUND\s+default\s*$", "NOT_FOUND")
    region.apply(
        define("status", ttl="1d").replace("    ttl:", "    purge_after: 36500d\n    ttl:"), "--break-readers"
    )
    look_up("a", r"7\s+OUTSIDE_MAX_AGE\s+default", "OUTSIDE_MAX_AGE")
    page.goto("projects/status/services/status_model")
    expect(page.locator(".figures")).to_contain_text(re.compile(r"Lookups\s*4 .*Defaults\s*37.5\s%", re.S))
    expect(page.locator("[data-label=Missing]")).to_contain_text(re.compile(r"87.5\s%"))


def test_second_user_approves_a_proposal_and_a_rollback_undoes_it(region: Region, open_console: OpenConsole):
    region.apply(define("review"))
    ann = open_console(region, token=region.create_token("ann", "proposer", "review"))
    ann.goto("projects/review/views/review_activity")
    expect(ann.locator("main")).to_contain_text("does not have the role reader")
    ann.get_by_role("link", name="Edit").click()
    editor = ann.get_by_label("Definitions")
    editor.fill(editor.input_value().replace("30d", "45d"))
    click(ann, "Show the plan")
    expect(ann.locator("#plan")).to_contain_text(re.compile(r"30d\s+45d.*review_model \(ranking\)", re.S))
    expect(ann.get_by_role("button", name="Apply")).to_have_count(0)
    check_accessibility(ann)
    ann.get_by_label("Reason").fill("Seasons are longer")
    click(ann, "Propose")
    expect(ann.locator("main")).to_contain_text("is your own")
    assert ann.request.post(ann.url, form={"action": "approve"}).status == 403
    assert read_ttl(region, "review") == "30d"

    bob = open_console(region, "proposals", region.create_token("bob", "registrar", None))
    bob.get_by_role("link", name="Seasons are longer").click()
    click(bob, "Approve and apply")
    expect(bob.locator("main")).to_contain_text(re.compile(r"bob \(token \w+\) approved it"))
    assert read_ttl(region, "review") == "45d"
    bob.get_by_role("link", name="Revision").click()
    expect(bob.locator("main")).to_contain_text(
        re.compile(r"By bob .* on proposal \d+ of ann.*30d\s+45d", re.S)
    )
    bob.get_by_role("link", name="Roll back").click()
    bob.get_by_label("Apply anyway").check()
    click(bob, "Roll back")
    expect(bob.locator("main")).to_contain_text(re.compile(r"The changes are applied.*45d\s+30d", re.S))
    assert read_ttl(region, "review") == "30d"
    calls = [
        (it["caller"][:3], it["method"].split("/")[-1], it["outcome"])
        for it in region.run_json("audit-log", "--limit", "5")
    ]
    assert calls[0] == ("bob", "Rollback", "done") and ("ann", "ApproveProposal", "FORBIDDEN") in calls


def test_refused_change_keeps_the_text_and_changes_nothing(region: Region, open_console: OpenConsole):
    region.apply(define("strict"))
    page = open_console(region, token=region.create_token("cy", "registrar", "strict"))
    for text, error in [
        (define("strict").replace("ttl:", "tll:"), "console.yaml:6:5"),
        (define("strict").replace("type: int64, default: 7", "type: bool"), "clicks"),
        (define("elsewhere"), 'in project "elsewhere"'),
    ]:
        show_plan(page, text)
        expect(page.get_by_role("alert")).to_contain_text(error)
        expect(page.get_by_label("Definitions")).to_have_value(text)
        expect(page.get_by_role("button", name="Apply")).to_have_count(0)

    show_plan(page, define("strict", ttl="40d"))
    page.get_by_label("Definitions").fill(define("strict", ttl="50d"))
    click(page, "Apply")
    expect(page.get_by_role("alert")).to_contain_text("nothing was changed")
    region.run("registry", "manage", "strict", "--files", "git.example.com/features")
    click(page, "Apply")
    expect(page.get_by_role("alert")).to_contain_text("managed by files")
    expect(page.get_by_role("button", name=re.compile("Apply|Propose"))).to_have_count(0)
    assert read_ttl(region, "strict") == "30d"

    with page.expect_download() as download:
        click(page, "Download YAML")
    region.apply(Path(download.value.path()).read_text())
    assert read_ttl(region, "strict") == "50d"
    revision = region.run_json("registry", "history", "--project", "strict")[0]["revision"]
    page = open_console(region, f"rollback?to={revision - 1}", region.admin_token)
    expect(page.get_by_role("alert")).to_contain_text("managed by files")
    assert page.request.post(page.url, form={}).status == 412


def test_reviewer_sees_all_files_and_what_a_stale_proposal_would_undo(
    region: Region, open_console: OpenConsole
):
    region.apply(define("stale"))
    text = "---\n" + define("stale", owner="ranking").replace("project: stale", "#" * 100_000)
    (region.folder / "change.yaml").write_text(text)
    proposal = region.run_json("proposal", "create", "change.yaml", "--project", "stale")[0]["id"]
    page = open_console(region, f"proposals/{proposal}", region.create_token("bob", "registrar", "stale"))
    expect(page.get_by_role("button", name="Approve")).to_have_count(0)
    page.get_by_role("link", name="Show the files").click()
    expect(page.locator("#files")).to_contain_text("stale_model")
    expect(page.get_by_role("button", name="Approve")).to_be_visible()

    region.apply(define("stale", ttl="4h"), "--break-readers")
    page.reload()
    page.get_by_role("link", name="Open in the editor").click()
    click(page, "Show the plan")
    expect(page.locator("#plan .warn")).to_contain_text(re.compile("undo newer changes.*ttl 4h → 30d$"))


def test_editor_survives_an_ended_login_and_a_double_click(region: Region, open_console: OpenConsole):
    region.apply(define("typed"))
    page = open_console(region, "edit", region.admin_token)
    page.get_by_label("Definitions").fill(define("typed", ttl="1h").replace("name: note", "name: remark"))
    page.context.clear_cookies()
    click(page, "Show the plan")
    expect(page.get_by_role("alert")).to_contain_text("Your login has ended")
    with page.expect_popup() as popup:
        page.get_by_role("link", name="log in on a new tab").click()
    popup.value.get_by_label("Access token").fill(region.admin_token)
    click(popup.value, "Log in")
    expect(popup.value.get_by_role("button", name="Log out")).to_be_visible()
    page.reload()
    expect(page.locator("#plan")).to_contain_text("leaves out feature typed_activity@1:note")
    page.get_by_label("Apply anyway").check()
    page.get_by_role("button", name="Apply").dblclick()
    expect(page.locator("main")).to_contain_text("The changes are applied")
    assert read_ttl(region, "typed") == "1h"


def test_commands_of_the_guide_work(region: Region):
    region.apply(define("shop"))
    (region.folder / "change.yaml").write_text(define("shop", ttl="60d"))
    guide = (ROOT / "docs/how-to/use-the-console.md").read_text()
    script = "\n".join(re.findall(r"```sh\n(.*?)```", guide, re.S))
    script = script.replace(
        " 57", " $(atoll proposal list --output json | grep -o '\"id\":[0-9]*' | head -1 | cut -d: -f2)"
    )
    script = f'atoll() {{ command "{PROGRAM}" "$@"; }}\n{script}'
    subprocess.run(["bash", "-euc", script], env=region.environment(), cwd=region.folder, check=True)
    assert read_ttl(region, "shop") == "60d"


@pytest.mark.parametrize("language", ["Python", "curl", pytest.param("Go", marks=pytest.mark.long)])
def test_code_of_a_service_runs_as_it_is(
    region: Region, open_console: OpenConsole, language: str, tmp_path: Path
):
    region.apply("""project: code
entities:
  - name: user
    keys: [{ name: id, type: int32 }, { name: day, type: timestamp }, { name: hash, type: bytes }]
  - name: item
    keys: [{ name: sku, type: string }, { name: new, type: bool }, { name: at, type: timestamp }]
views:
  - { name: users, entity: user, features: [{ name: a, type: int64, default: 4711 }] }
  - { name: items, entity: item, features: [{ name: b, type: int64 }] }
services: [{ name: model, features: ["users:*", "items:*"], request: [{ name: price, type: float32 }] }]""")
    page = open_console(
        region,
        "projects/code/services/model",
        region.admin_token,
        permissions=["clipboard-read", "clipboard-write"],
    )
    if language != "Python":
        page.get_by_text(language, exact=True).click()
    page.evaluate("navigator.clipboard.writeText('')")
    click(page, f"Copy {language}")
    code = wait_for("the copy", lambda: page.evaluate("navigator.clipboard.readText()"))
    command = {"Python": [sys.executable, "-c", code], "curl": ["bash", "-c", code]}.get(language)
    if command is None:
        (tmp_path / "main.go").write_text(
            'package main\nimport ("atoll"; "context"; "fmt"; "os"; "time")\n'
            f"func run(ctx context.Context) error {{\n{code}\nif err != nil {{ return err }}\n"
            'fmt.Println(atoll.Values[int64](result, "users:a"))\nreturn nil }\n'
            "func main() { fmt.Println(run(context.Background())) }"
        )
        command = ["go", "run", str(tmp_path / "main.go")]
    result = subprocess.run(
        command, env=region.environment(), cwd=ROOT / "clients/go", capture_output=True, text=True
    )
    assert "4711" in result.stdout, result.stdout + result.stderr


@pytest.mark.long
def test_refused_records_replacements_silent_nodes_and_drains_are_shown(
    tmp_path: Path, open_console: OpenConsole
):
    port, script = find_ports(2), str(ROOT / "deploy/dev/kafka.sh")
    environment = {
        **os.environ,
        "ATOLL_KAFKA_DATA": str(tmp_path / "kafka"),
        "ATOLL_KAFKA_OWNER": str(os.getpid()),
    }
    subprocess.run([script, "start", "eu", str(port)], env=environment, check=True)
    settings = f'kafka.main = {{ brokers = ["127.0.0.1:{port}"], security = "plaintext" }}'
    try:
        with start_region(tmp_path, settings) as region:
            jars = subprocess.check_output([script, "path"], text=True).strip()
            run_tool = ["java", "-cp", f"{jars}/*"]
            topic = ["--bootstrap-server", f"127.0.0.1:{port}", "--topic", "clicks"]
            subprocess.run(
                [*run_tool, "org.apache.kafka.tools.TopicCommand", *topic, "--create", "--partitions", "1"],
                check=True,
            )
            region.apply(define("ops"))
            region.apply(
                "project: ops\nsources: [{ name: clicks, topic: clicks, brokers: main }]\n"
                "views: [{ name: fed, entity: user, "
                "from: { source: clicks }, features: [{ name: n, type: int64 }] }]"
            )
            records = "".join(json.dumps({"user_id": "a", "n": it}) + "\n" for it in [1, "two", MARKUP, 4])
            subprocess.run(
                [*run_tool, "org.apache.kafka.tools.ConsoleProducer", *topic],
                input=records,
                text=True,
                check=True,
            )
            page = open_console(region, "projects/ops/sources/clicks", region.admin_token)
            expect(page.get_by_label("Last refused records").locator("td.wide")).to_contain_text(
                ["<b id=injected>", "two"]
            )
            check_operations(region, page)
    finally:
        subprocess.run([script, "wipe", "eu"], env=environment, check=True)


def check_operations(region: Region, page: Page) -> None:
    headers = {"authorization": f"Bearer {region.admin_token}"}
    begin = {"project": "ops", "view": "ops_activity", "lease_seconds": 600}
    target = page.request.post("/v1/admin/BeginReplacement", data=begin, headers=headers).json()["target"]
    rows = {"project": "ops", "view": target, "rows": [{"user_id": it, "clicks": 1} for it in "abc"]}
    assert page.request.post("/v1/write", data=rows, headers=headers).ok
    page.goto("ingestion/history")
    expect(page.get_by_label("Replacements", exact=True)).to_contain_text(
        "3 new rows; the view currently has 0"
    )

    region.nodes[1].send_signal(signal.SIGSTOP)
    page.goto("operations/workers")
    expect(page.locator("main")).to_contain_text("No answer within a second from eu-1")
    region.nodes[1].send_signal(signal.SIGCONT)
    wait_for("three healthy nodes", region.is_healthy)

    page.goto("operations")
    region.run("node", "drain", "eu-2")
    expect(page.locator("#drains")).to_contain_text(re.compile("eu-2 is (drained|draining: 0 replicas left)"))


def test_open_pages_show_a_killed_node_and_then_a_killed_gateway(region: Region, open_console: OpenConsole):
    """It comes last, because it ends the cluster."""
    overview, nodes = (open_console(region, path, region.admin_token) for path in (".", "operations"))
    expect(nodes.locator("#impact").get_by_role("row", name="eu-1")).to_contain_text("tolerated")
    region.nodes[2].kill()
    expect(overview.locator("#attention")).to_contain_text("eu-2 is not reachable")
    expect(overview.locator("#region-eu")).to_contain_text("2 of 3")
    expect(nodes.locator("#nodes")).to_contain_text("atoll node remove eu-2")
    expect(nodes.locator("#impact").get_by_role("row", name="eu-1").first).to_contain_text(
        "loses its majority"
    )
    check_accessibility(nodes)
    region.nodes[0].kill()
    expect(overview.get_by_role("status")).to_contain_text("The gateway does not answer. This page is from")
