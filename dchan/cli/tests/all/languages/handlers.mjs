// A worker whose jobs say what its handler does. `handlers.py` does the same.
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { Worker } from "node:worker_threads";

import { Refuse, Snooze, push, work } from "./dchan.mjs";

let meet;
const bothHaveBegun = new Promise((resolve) => (meet = resolve));
let begun = 0;

function explode() {
  throw new Error("no paper");
}

await work(async (job) => {
  console.log("begins", String(job.value).slice(0, 20));
  switch (job.value) {
    case "fail":
      return explode();
    case "leave":
      throw "no way";
    case "yield":
      return (async function* () {})();
    case "refuse":
      throw new Refuse("never");
    case "snooze":
      throw new Snooze(3600);
    case "meet":
      if (++begun === 2) meet();
      return await bothHaveBegun;
    case "linger":
      return await once(job.signal, "abort");
    case "read":
      execFileSync("cat", { stdio: "inherit" });
      break;
    case "impersonate":
      execFileSync("echo", [JSON.stringify({ id: job.id, outcome: "done" })], { stdio: "inherit" });
      throw new Refuse("by the parent");
    case "thread":
      return await once(new Worker(import.meta.filename), "exit");
    case "half":
      throw new Refuse("half \ud83d");
    case "converted":
      return [{}, Object.assign(new Set([1]), { toJSON: () => [1] })];
    case "hidden":
      return [{ toJSON: () => ({ lines: [new Map([[1, 2]])] }) }];
    case "push":
      for (let times = 0; times < 2; times++) {
        await push("a/b", "mail", { key: job.idempotencyKey, expiresAfter: "1h", header: ["to=ann", "cc=bob"] });
      }
  }
  return [job.value];
});
