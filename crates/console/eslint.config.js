import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import globals from "globals";

export default defineConfig(
  { ignores: ["web/vendor"] },
  js.configs.recommended,
  { rules: { eqeqeq: ["error", "smart"] } },
  { ignores: ["web/**"], languageOptions: { globals: globals.nodeBuiltin } },
  { files: ["web/**"], languageOptions: { globals: globals.browser } },
  {
    files: ["web/**"],
    ignores: ["web/lib/ui.js"],
    rules: {
      "no-restricted-imports": [
        "error",
        {
          patterns: [
            { group: ["**/vendor/*"], message: "Use lib/ui.js, which escapes invisible characters." },
          ],
        },
      ],
    },
  },
);
