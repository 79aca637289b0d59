// The settings of the documentation site, which VitePress builds from the repository's Markdown files.
//
// The publishing workflow sets two variables. ATOLL_SITE_BASE is the site's path on its host, such as
// /atoll/, and ATOLL_REPOSITORY_URL is the repository's address on GitHub.

import { readFileSync } from "node:fs";
import path from "node:path";
import { slug } from "github-slugger";
import { defineConfig } from "vitepress";
import { githubMarkdown } from "./github-markdown.js";
import { buildSidebar, EXCLUDED, ROOT, toSitePath } from "./pages.js";

const repository = process.env.ATOLL_REPOSITORY_URL;
const icon = `data:image/svg+xml;base64,${readFileSync(path.join(ROOT, "console/assets/icon.svg"), "base64")}`;

/** These pages record the project's past and its plans, and would bury the pages that describe its present. */
const NOT_SEARCHED = /^(docs\/plan\.md|CHANGELOG\.md)/;

// VitePress sends the functions in `miniSearch` to the browser as text, so they cannot use other names of this file.
const search = {
  detailedView: true,
  _render: (source, page, markdown) =>
    NOT_SEARCHED.test(page.relativePath) ? "" : markdown.render(source, page),
  miniSearch: {
    options: {
      // "Timeout" and "timeouts" are the same word to a reader.
      processTerm: (term) => term.toLowerCase().replace(/(?<=\w\w[^s])s$/, ""),
    },
    searchOptions: {
      combineWith: "AND",
      // Most readers search because they have a task, and a page about a term beats a section about it.
      boostDocument: (address, _term, section) => {
        const guideBoost = address.includes("/how-to/") ? 1.5 : 1;
        const pageBoost = section.titles.length === 0 ? 1.5 : 1;
        return guideBoost * pageBoost;
      },
    },
  },
};

export default defineConfig({
  title: "Atoll",
  description: "A multi-region feature store with point-in-time correct training sets",
  base: process.env.ATOLL_SITE_BASE,
  head: [["link", { rel: "icon", href: icon }]],

  srcDir: ROOT,
  srcExclude: EXCLUDED,
  rewrites: toSitePath,
  outDir: path.join(ROOT, "target/site"),
  cacheDir: path.join(ROOT, "site/node_modules/.cache"),
  // Several guides link to a server that the reader has just started.
  ignoreDeadLinks: "localhostLinks",

  markdown: {
    anchor: { slugify: slug },
    attrs: { disable: true },
    languages: ["python"],
    languageAlias: { pycon: "python" },
    config: (markdown) => markdown.use(githubMarkdown, { sourceUrl: repository && `${repository}/blob/main` }),
  },
  vite: {
    // The pages are outside this folder, so they would not find Vue by themselves.
    resolve: { alias: [{ find: /^vue(?=$|\/)/, replacement: path.join(ROOT, "site/node_modules/vue") }] },
    server: {
      watch: { ignored: [path.join(ROOT, "target/**"), "**/atoll-data/**"] },
      // The preview serves files from the whole clone, in which the tutorial keeps a server's data.
      fs: { deny: ["**/atoll-data/**", "**/.git/**", ".env*", "*.{crt,pem}"] },
    },
    // The search index is one large file, which is only loaded when a reader opens the search.
    build: { chunkSizeWarningLimit: 2000 },
  },

  themeConfig: {
    logo: icon,
    nav: [
      { text: "Tutorial", link: "/docs/tutorial" },
      { text: "Guides", link: "/docs/how-to/count-events", activeMatch: "/docs/how-to/" },
      { text: "Reference", link: "/docs/reference/definitions", activeMatch: "/docs/reference/" },
      { text: "Internals", link: "/docs/internals/requests", activeMatch: "/docs/internals/" },
    ],
    sidebar: buildSidebar(),
    outline: [2, 3],
    search: { provider: "local", options: search },
    ...(repository && {
      editLink: { pattern: `${repository}/edit/main/:path` },
      socialLinks: [{ icon: "github", link: repository }],
    }),
  },
});
