// Unchanged handlers, whose statements the guard redirects.
import { serve } from "./_orders.js";

await serve({ redirect: true });
