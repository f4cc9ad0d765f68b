// steps.mjs STEP...: makes the request of each step in turn. `steps.py` does the same, and has more steps.
import assert from "node:assert/strict";

import { call, push, stream } from "./dchan.mjs";

for (const step of process.argv.slice(2)) {
  if (step === "push") await push("it", "Änn");
  if (step === "call") assert.equal(await call("it", "Änn"), "Änn");
  if (step === "stream") assert.deepEqual(await Array.fromAsync(stream("it", "Änn")), ["Änn"]);
}
