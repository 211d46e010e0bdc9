// Handlers that take their database from `guard.db`.
import { serve } from "./_orders.js";

await serve({ redirect: false });
