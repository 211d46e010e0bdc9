// Entry point of the console.

import { startHeartbeat } from "./lib/connection.js";
import { startRouter } from "./lib/router.js";
import { html, render } from "./lib/ui.js";
import { App } from "./shell/app.js";

startRouter();
startHeartbeat();
render(html`<${App} />`, /** @type {HTMLElement} */ (document.getElementById("app")));
