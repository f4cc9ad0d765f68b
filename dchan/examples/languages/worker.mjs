import { createInterface } from "node:readline";

async function handle(job, signal) { // Pass `signal` to fetch and to timers.
  if (!job.name) throw new Error("the job has no name");
  console.error("hello", job.name);
}

// JSON.parse rounds integers above 2^53, such as 64-bit ids. This turns them into strings.
const quote = (token) => (/^-?\d+$/.test(token) && !Number.isSafeInteger(+token) ? `"${token}"` : token);
const parse = (line) => JSON.parse(line.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.e+-]*/gi, quote));

const running = new Map();
createInterface({ input: process.stdin }).on("line", async (line) => {
  const { id, job, cancel } = parse(line);
  if (cancel) return running.get(id)?.abort();
  running.set(id, new AbortController());
  const answer = await handle(job, running.get(id).signal).then(
    () => ({ outcome: "done" }),
    (error) => ({ outcome: "fail", reason: String(error) }),
  );
  running.delete(id);
  console.log(JSON.stringify({ id, ...answer }));
});
