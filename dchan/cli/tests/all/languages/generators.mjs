// Streams numbers, with the kind of generator that DCHAN_SERVICE names. `generators.py` does the same.
import { setTimeout as sleep } from "node:timers/promises";

import { work } from "./dchan.mjs";

function* plain({ value: request, signal }) {
  let made = 0;
  try {
    while (made < request.count) {
      made += 1;
      yield request.size ? "x".repeat(request.size) : made;
    }
    if (request.then === "hang") yield sleep(3_600_000, null, { signal });
    if (request.then === "fail") throw new Error("no paper");
    if (request.then === "garble") yield 1n;
    if (request.then === "collect") yield { numbers: new Set([1]) };
    if (request.then === "swell") yield "x".repeat(64 << 20);
    if (request.then === "exit") process.exit(0);
  } finally {
    console.log(`${request.name} is closed after ${made} items`);
  }
}

async function* awaiting(job) {
  for (const item of plain(job)) yield await item;
}

const handlers = {
  plain,
  async: awaiting,
  returning: async (job) => plain(job),
  mixed: (job) => (job.value.name === "first" ? plain(job) : awaiting(job)),
};
await work(handlers[process.env.DCHAN_SERVICE]);
