// Takes docs/playground.png, the manual's picture of the playground. Run `just build-site` first.
import { join } from "node:path";
import { html, launch, serve } from "./browser.js";

/** Just wide enough to show both locks side by side. */
const viewport = { width: 1000, height: 900 };

const { origin, close } = await serve(html);
const browser = await launch();
try {
    // With reduced motion, the playground shows the end of its story at once.
    const page = await browser.newPage({ viewport, deviceScaleFactor: 2, reducedMotion: "reduce" });
    await page.goto(origin);
    await page.addStyleTag({ content: ".playground { padding: 16px }" });

    const playground = page.locator(".playground");
    await playground.scrollIntoViewIfNeeded();
    await playground.locator(".locks").getByText("late write rejected").waitFor();

    await playground.screenshot({ path: join(import.meta.dirname, "../playground.png") });
} finally {
    await browser.close();
    close();
}
