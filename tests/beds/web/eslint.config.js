import js from "@eslint/js";
import globals from "globals";

export default [
  { ignores: ["**/page/vendor/"] },
  js.configs.recommended,
  {
    rules: {
      eqeqeq: "error",
      "no-implicit-globals": "error",
      "no-shadow": "error",
      "no-var": "error",
      "prefer-const": "error",
      // User-supplied text must never become markup or code.
      "no-eval": "error",
      "no-implied-eval": "error",
      "no-new-func": "error",
      "no-restricted-properties": [
        "error",
        ...["innerHTML", "outerHTML", "insertAdjacentHTML", "write"].map((property) => ({ property, message: "use dom.js" })),
      ],
    },
  },
  { files: ["**/page/*.js"], languageOptions: { globals: globals.browser } },
  { files: ["**/beds/web/*.js"], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
];
