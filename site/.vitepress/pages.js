// Decides which Markdown files become pages, and builds the sidebar from the README's table of pages.

import { execFileSync } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";

export const ROOT = fileURLToPath(new URL("../..", import.meta.url));

/** Matches a row of the table of pages. Each row becomes a group of the sidebar. */
const TABLE_ROW = /^\| (?<part>\w+) \| (?<links>\[.*) \|$/gm;
const PAGE_LINK = /\[(?<text>[^\]]+)\]\((?<page>[^)#]+\.md)\)/g;

function listFiles(...options) {
  const output = execFileSync("git", ["ls-files", "-z", "--others", "--exclude-standard", ...options], {
    cwd: ROOT,
    encoding: "utf8",
  });
  return output.split("\0").filter((file) => file && existsSync(path.join(ROOT, file)));
}

/** Folders such as `target` and virtual environments contain Markdown files that are not ours. */
export const EXCLUDED = [
  ...listFiles("--ignored", "--directory").map((ignored) => ignored.replace(/\/$/, "/**")),
  "**/site-packages/**",
];

/** The path of each page, relative to the repository. */
export const PAGES = listFiles("--cached", "*.md", ":!*/site-packages/*");

/** GitHub shows a folder's README.md where a web server shows its index page. */
export function toSitePath(page) {
  return page.replace(/(^|\/)README\.md$/, "$1index.md");
}

function toLink(page) {
  return `/${toSitePath(page).replace(/(index)?\.md$/, "")}`;
}

function readGroups() {
  const [, table] = readFileSync(path.join(ROOT, "README.md"), "utf8").split("\n## The manual\n");
  return Array.from(table.matchAll(TABLE_ROW), ({ groups: { part, links } }) => ({
    text: part,
    collapsed: true,
    items: Array.from(links.matchAll(PAGE_LINK), ({ groups: { text, page } }) => ({ text, link: toLink(page) })),
  }));
}

/** Returns the groups of the sidebar. Throws if a reader could not reach a page from there. */
export function buildSidebar() {
  const groups = readGroups();
  const links = new Set(groups.flatMap((group) => group.items).map((item) => item.link));
  const unlisted = PAGES.filter((page) => /^docs\/(?!plan\.md)/.test(page) && !links.has(toLink(page)));
  if (unlisted.length > 0) {
    throw new Error(`List these pages in the table of README.md: ${unlisted.join(", ")}`);
  }
  return groups;
}
