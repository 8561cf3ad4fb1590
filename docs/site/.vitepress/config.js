import { basename, join } from "node:path";
import { sections } from "../pages.js";

const target = join(import.meta.dirname, "../../../target/site");
const link = ({ file, name, link }) => link ?? `/${name ?? basename(file, ".md").toLowerCase()}`;
const sidebar = sections.map(({ text, pages }) => ({ text, items: pages.map((page) => ({ text: page.text, link: link(page) })) }));

const base = process.env.SITE_BASE ?? "/";

export default {
    base,
    srcDir: join(target, "pages"),
    outDir: join(target, "html"),
    cacheDir: join(target, "cache"),
    title: "Redlatch",
    description: "A distributed lock for Redis: Redlock, with fencing tokens and fair queues.",
    head: [["link", { rel: "icon", href: `${base}logo.svg` }]],
    themeConfig: {
        logo: "/logo.svg",
        search: { provider: "local" },
        outline: { level: [2, 3] },
        sidebar,
        nav: [
            { text: "Quick start", link: "/quick-start" },
            { text: "Edge workers", link: "/edge" },
            { text: "Recipes", link: "/recipes" },
            { text: "Checklist", link: "/production" },
            { text: "How it works", link: "/how-it-works" },
            { text: "Scorecard", link: "/scorecard" },
        ],
        docFooter: { prev: false, next: false },
    },
};
