// Prints those of the given histories whose pictures show two holders. For `report/holders.rs`.
import { readFileSync } from "node:fs";

import { read } from "../../src/report/page/history.mjs";
import { draw } from "../../src/report/page/timeline.mjs";

for (const file of process.argv.slice(2)) {
  const picture = draw(read(JSON.parse(readFileSync(file, "utf8"))));
  if (/two holders|class="meeting"/.test(picture)) console.log(file);
}
