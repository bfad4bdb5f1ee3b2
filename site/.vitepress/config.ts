import { defineConfig, type MarkdownRenderer } from "vitepress"
import { examplePages, placeOf, plan, read } from "../pages.ts"

const padlock = "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16'>"
  + "<path d='M5 7V5a3 3 0 0 1 6 0v2' fill='none' stroke='%231a7f64' stroke-width='2'/>"
  + "<rect x='3' y='7' width='10' height='8' rx='2' fill='%231a7f64'/></svg>"

const { version } = JSON.parse(read("package.json"))

const item = (text: string, place: string) => ({ text, link: `/${place.replace(/(index)?\.md$/, "")}` })

/** Gives each cell the heading of its column. On a phone, style.css then shows each row as a card. */
const labelCells = (markdown: MarkdownRenderer) =>
  markdown.core.ruler.push("label-cells", ({ tokens }) => {
    let labels: Array<string> = []
    let cells = 0
    for (const [index, token] of tokens.entries()) {
      if (token.type === "table_open") [labels, cells] = [[], 0]
      if (token.type === "th_open") labels.push(tokens[index + 1]?.children?.map((part) => part.content).join("") ?? "")
      if (token.type === "td_open") token.attrSet("data-label", labels[cells++ % labels.length] ?? "")
    }
  })

export default defineConfig({
  title: "effect-lock",
  description: "Distributed locks for Effect programs",
  lang: "en",
  base: process.env["SITE_BASE"] ?? "/",
  srcDir: "./build/pages",
  outDir: "./build/dist",
  cacheDir: "./build/cache",
  head: [["link", { rel: "icon", href: `data:image/svg+xml,${padlock}` }]],
  // The search index is one large chunk, which loads only when a reader searches.
  vite: { build: { chunkSizeWarningLimit: 2_000 } },
  markdown: {
    theme: { light: "github-light-high-contrast", dark: "github-dark-high-contrast" },
    // A long call may wrap after a parenthesis, instead of in the middle of a name.
    codeTransformers: [{ postprocess: (html, { lang }) => lang === "ts" ? html.replace(/\((?!\))/g, "(<wbr>") : html }],
    languageAlias: { cron: "sh" },
    // The pages are written for GitHub's anchors.
    anchor: { slugify: (title) => title.toLowerCase().replace(/[^\w\- ]/g, "").replaceAll(" ", "-") },
    config: (markdown) => {
      labelCells(markdown)
      // On a phone a picture scrolls sideways, because its text would be too small to read.
      const image = markdown.renderer.rules.image!
      markdown.renderer.rules.image = (...parts) => `<span class="picture" tabindex="0">${image(...parts)}</span>`
      // `v-pre` keeps Vue from evaluating `{{ … }}`. `<wbr>` lets a long name wrap, so that its table fits.
      markdown.renderer.rules["code_inline"] = (tokens, index) => {
        const code = markdown.utils.escapeHtml(tokens[index]?.content ?? "")
        return `<code v-pre>${code.replace(/\S{19,}/g, (word) => word.replace(/[._/(@,=](?=\w)/g, "$&<wbr>"))}</code>`
      }
    }
  },
  themeConfig: {
    nav: [
      { text: "Manual", link: "/", activeMatch: "^/(?!api/|examples/)" },
      { text: "Examples", link: "/examples/", activeMatch: "^/examples/" },
      { text: "API", link: "/api/", activeMatch: "^/api/" },
      { text: `v${version}`, link: "/changelog" }
    ],
    sidebar: {
      "/": Object.entries(plan).map(([text, pages]) => ({
        text,
        items: Object.entries(pages).map(([file, title]) => item(title, placeOf(file)))
      })),
      "/examples/": examplePages().map(([place, markdown]) => item(markdown.slice(2, markdown.indexOf("\n")), place)),
      "/api/": JSON.parse(read("site/build/pages/api/sidebar.json"))
    },
    search: {
      provider: "local",
      options: {
        detailedView: true,
        miniSearch: {
          // The manual comes first: the other pages repeat its words, but answer fewer questions.
          searchOptions: {
            boostDocument: (id: string) =>
              /\/(api\/|examples\/|bench\/|changelog|contributing|glossary)/.test(id) ? 0.2 : 1
          }
        }
      }
    },
    outline: [2, 3],
    notFound: { linkLabel: "Take me home" }
  }
})
