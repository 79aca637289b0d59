// Tests the built site in a real browser. Run it with `site/check.sh test`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import path from "node:path";
import { after, test } from "node:test";
import { chromium } from "playwright-core";
import sirv from "sirv";
import { PAGES, ROOT, toSitePath } from "./.vitepress/pages.js";

const SITE = path.join(ROOT, "target/site");
const DESKTOP = { width: 1280, height: 900 };
const PHONE = { width: 390, height: 844 };

const server = createServer(sirv(SITE)).listen(0, "127.0.0.1");
await once(server, "listening");
const baseURL = `http://127.0.0.1:${server.address().port}`;
const browser = await chromium.launch({ executablePath: process.env.ATOLL_BROWSER });
after(async () => {
  await browser.close();
  server.close();
});

function toAddress(file) {
  return `/${toSitePath(file).replace(/\.md$/, ".html")}`;
}

/** Opens a page. The test fails if a script fails, or if the page calls another host. */
async function open(context, file, options = {}) {
  const page = await browser.newPage({ baseURL, viewport: DESKTOP, ...options });
  page.setDefaultTimeout(120_000);
  const problems = [];
  page.on("pageerror", (error) => problems.push(error.message));
  page.on("console", (message) => message.type() === "error" && problems.push(message.text()));
  page.on("request", (request) => request.url().startsWith(baseURL) || problems.push(request.url()));
  context.after(async () => {
    await page.close();
    assert.deepEqual(problems, []);
  });
  await page.goto(toAddress(file));
  await page.waitForFunction(() => document.querySelector("#app").__vue_app__ !== undefined);
  return page;
}

async function waitForDiagrams(page, file) {
  const count = readFileSync(path.join(ROOT, file), "utf8").split("```mermaid\n").length - 1;
  await page
    .waitForFunction((wanted) => document.querySelectorAll(".diagram > svg").length === wanted, count)
    .catch(() => assert.fail(`a diagram of ${file} was not drawn`));
}

const FIRST_RESULTS = {
  "point-in-time": "docs/how-to/train-a-model.md",
  GDPR: "docs/how-to/erase-data.md",
  backfill: "docs/how-to/train-a-model.md",
  timeout: "docs/how-to/troubleshooting.md",
};
for (const [query, file] of Object.entries(FIRST_RESULTS)) {
  test(`a search for "${query}" finds ${file} first`, async (context) => {
    const page = await open(context, "README.md");
    await page.getByRole("button", { name: "Search" }).click();
    await page.getByRole("searchbox").fill(query);
    const address = await page.locator("a.result").first().getAttribute("href");
    assert.equal(address.split("#")[0], toAddress(file));
  });
}

test("every diagram is drawn", async (context) => {
  const files = PAGES.filter((file) => readFileSync(path.join(ROOT, file), "utf8").includes("```mermaid\n"));
  assert.ok(files.includes("docs/concepts.md"));
  const page = await open(context, "README.md");
  for (const file of files) {
    await page.goto(toAddress(file));
    await waitForDiagrams(page, file);
  }
});

test("every link to a heading works on the site, as it does on GitHub", () => {
  const read = (address) => readFileSync(path.join(SITE, address.replace(/\/$/, "/index.html")), "utf8");
  const links = PAGES.map(toAddress).flatMap((address) =>
    Array.from(read(address).matchAll(/href="([^":]*#[^"]+)"/g), ([, href]) => new URL(href, baseURL + address)),
  );
  assert.ok(links.length > PAGES.length);
  const dead = links.filter((link) => !read(link.pathname).includes(`id="${decodeURI(link.hash.slice(1))}"`));
  assert.deepEqual(dead.map(String), []);
});

for (const viewport of [DESKTOP, PHONE]) {
  test(`pages with images, diagrams, code and tables fit into ${viewport.width} pixels`, async (context) => {
    const page = await open(context, "README.md", { viewport });
    const files = ["README.md", "docs/concepts.md", "docs/reference/python.md", "docs/reference/configuration.md"];
    for (const file of files) {
      await page.goto(toAddress(file));
      await waitForDiagrams(page, file);
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), viewport.width, file);
      if (process.env.ATOLL_SCREENSHOTS) {
        const name = `${path.basename(file, ".md")}-${viewport.width}.png`;
        await page.screenshot({ path: path.join(process.env.ATOLL_SCREENSHOTS, name) });
      }
    }
  });
}

test("a diagram changes its colors with dark mode", async (context) => {
  const page = await open(context, "docs/concepts.md", { colorScheme: "light" });
  const box = ".diagram .node rect";
  const lightColor = await page.locator(box).first().evaluate((element) => getComputedStyle(element).fill);
  await page.getByRole("switch").click();
  await page.waitForFunction(
    ([selector, color]) => getComputedStyle(document.querySelector(selector)).fill !== color,
    [box, lightColor],
  );
});
