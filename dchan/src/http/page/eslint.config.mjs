// The files of the page are served as one script, so each may use what the others declare at their top level.
import { readFileSync, readdirSync } from "node:fs";
import { createRequire } from "node:module";

// `.ci/run` installs the linter outside of the sources, so its packages are found from its own place.
const require = createRequire(process.argv[1]);
const globals = { ...require("globals").browser };

const directory = new URL(".", import.meta.url);
for (const file of readdirSync(directory).filter((name) => name.endsWith(".js"))) {
  const source = readFileSync(new URL(file, directory), "utf8");
  for (const [, keyword, name] of source.matchAll(/^(?:async )?(const|let|function\*?) (\w+)/gm)) {
    globals[name] = keyword === "let" ? "writable" : "readonly";
  }
}

export default [{
  files: ["**/*.js"],
  languageOptions: { sourceType: "script", globals },
  rules: {
    ...require("@eslint/js").configs.recommended.rules,
    eqeqeq: "error",
    "no-redeclare": ["error", { builtinGlobals: false }],
    "no-unused-vars": ["error", { vars: "local" }],
  },
}];
