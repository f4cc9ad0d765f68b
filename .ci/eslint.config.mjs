// The rules for the programs in dchan/examples/languages and benches/publish.
import { createRequire } from "node:module";

// `.ci/run` installs the linter outside of the sources, so its packages are found from its own place.
const require = createRequire(process.argv[1]);

export default [{
  files: ["**/*.mjs"],
  languageOptions: { globals: require("globals").nodeBuiltin },
  rules: { ...require("@eslint/js").configs.recommended.rules, eqeqeq: "error" },
}];
