// Workers and producers for dchan. Copy this file next to your program. It needs Node 26, and no package.
//
//   import { push, work } from "./dchan.mjs";
//
//   await work((job) => console.log("hello", job.value.name)); // dchan work greetings --keep-running -- node worker.mjs
//   await push("greetings", { name: "Ann" });                  // with DCHAN_URL and DCHAN_PUSH_TOKEN in the environment

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect, types } from "node:util";

// The timeout of one attempt to push, and the pauses between the attempts, in seconds. They take at most four minutes.
const TIMEOUT = 30;
const PAUSES = [0.25, 1, 2, 4, 8, 15];
// The founders keep each key in memory for so long after its job is over. That need only outlast the attempts.
const REMEMBER = "5m";

/**
 * A job or, under `dchan serve`, a call.
 *
 * @typedef {object} Job
 * @property {any} value Integers beyond 2^53 are strings in it.
 * @property {string} id
 * @property {number} attempt The first attempt is 1.
 * @property {string} [idempotencyKey] The same in each attempt, and different for each subscriber. A call has none.
 * @property {string} [topic] Only an event has a topic.
 * @property {Record<string, string>} headers
 * @property {AbortSignal} signal Aborted if the job is cancelled, has gone to another worker, or has exceeded
 *   --time-limit. The handler then has 5 s to end, so pass this to fetch and to timers.
 */

/** Throw this to fail a job for good, without further attempts. */
export class Refuse extends Error {}

/** Throw this to get the job again later. The attempt is not counted. */
export class Snooze extends Error {
  constructor(seconds) {
    super(`snooze for ${seconds} s`);
    this.seconds = seconds;
  }
}

/** A push has failed. `status` is that of the last response, or undefined if there was none. */
export class PushError extends Error {
  name = "PushError";

  constructor(message, { status, ...options } = {}) {
    super(message, options);
    this.status = status;
  }
}

/**
 * Calls the handler for each job, for up to `--at-once` at a time, until `dchan work` stops.
 *
 * A return completes the job, and an exception fails the attempt. Under `dchan serve`, the result is the reply.
 *
 * @param {(job: Job) => unknown} handler
 */
export async function work(handler) {
  if (!("DCHAN_KEEP_RUNNING" in process.env)) {
    console.error("this program needs the option --keep-running: dchan work QUEUE --keep-running -- COMMAND");

    // A shell around this program may hide its exit status, and so complete the job. It is in the job's process group.
    if ("DCHAN_ATTEMPT" in process.env) {
      process.on("SIGTERM", () => {});
      process.kill(0, "SIGTERM");
    }
    process.exit(1);
  }

  // Stdout is for answers, so all that the handler prints goes to stderr.
  const writeAnswer = process.stdout.write.bind(process.stdout);
  process.stdout.write = process.stderr.write.bind(process.stderr);

  const running = new Map();
  for await (const line of linesOf(process.stdin)) {
    const task = parse(line);
    if (task.cancel) {
      running.get(task.id)?.abort();
      continue;
    }

    const cancellation = new AbortController();
    running.set(task.id, cancellation);
    attempt(handler, jobOf(task, cancellation.signal)).then((answer) => {
      running.delete(task.id);
      writeAnswer(`${answer}\n`);
    });
  }
}

/**
 * Adds a job to a queue, and returns its id once the job is fsynced.
 *
 * A fault of the network or the cluster is retried for half a minute or more, which adds at most one job. With a `key` of
 * your own, a repeated call adds none either, until 5 minutes after the job is over, or as `remember` says. The other
 * options are the parameters of `POST /queues/NAME/jobs`, such as `{ after: "5s", expiresAfter: "1h" }`.
 *
 * @param {string} queue
 * @param {unknown} value
 * @returns {Promise<string>}
 */
export async function push(queue, value, { key, ...options } = {}) {
  const request = pushRequest(queue, value, key, options);

  for (const pause of PAUSES) {
    try {
      return await send(request);
    } catch (error) {
      if (!mayPass(error)) throw error;
      console.error(`a push to ${queue} is tried again in ${pause} s: ${error.message}`);
      await sleep(pause * 1000);
    }
  }

  return await send(request);
}

// `readline` would also end a line at U+2028, which a string of JSON may contain.
async function* linesOf(stream) {
  let unfinished = "";
  for await (const chunk of stream.setEncoding("utf8")) {
    const lines = chunk.split("\n");
    lines[0] = unfinished + lines[0];
    unfinished = lines.pop();
    yield* lines;
  }
}

// JSON.parse rounds integers above 2^53, such as 64-bit ids. This turns them into strings.
function parse(line) {
  const stringOrNumber = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.e+-]*/gi;
  const isRounded = (token) => /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
  return JSON.parse(line.replace(stringOrNumber, (token) => (isRounded(token) ? `"${token}"` : token)));
}

function jobOf(task, signal) {
  return {
    value: task.job,
    id: task.id,
    attempt: task.attempt,
    idempotencyKey: task.idempotency_key,
    topic: task.topic,
    headers: task.headers,
    signal,
  };
}

// Calls the handler, and returns the line for dchan.
async function attempt(handler, job) {
  const answer = (outcome, details) => JSON.stringify({ id: job.id, outcome, ...details });

  try {
    const result = await handler(job);
    if (types.isGeneratorObject(result)) throw new TypeError("the handler must not be a generator, because nothing would run it");
    if (job.signal.aborted) return answer("fail", { reason: "the handler may have left it unfinished" });

    const isCall = job.idempotencyKey === undefined;
    return answer("done", isCall ? { answer: result } : {});
  } catch (error) {
    if (error instanceof Refuse) return answer("refuse", { reason: error.message });
    if (error instanceof Snooze) return answer("snooze", { seconds: error.seconds });

    console.error(`attempt ${job.attempt} of job ${job.id}:`, error);
    return answer("fail", { reason: error instanceof Error ? String(error) : inspect(error) });
  }
}

function pushRequest(queue, value, key, options) {
  const { DCHAN_URL: base, DCHAN_PUSH_TOKEN: token } = process.env;
  if (!base || !token) {
    throw new PushError("a push needs DCHAN_URL and DCHAN_PUSH_TOKEN: the address and the token of a node with --http");
  }

  const url = new URL(`${base.replace(/\/$/, "")}/queues/${encodeURIComponent(queue)}/jobs`);
  const parameters = url.searchParams;
  for (const [name, option] of Object.entries(options)) {
    const dashed = name.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`);
    for (const item of [option ?? []].flat()) parameters.append(dashed, item);
  }

  const headers = new Headers({ "Authorization": `Bearer ${token}`, "Content-Type": "application/json" });
  // The follow-up of a batch is safe to repeat by itself. So is a job with an id, while that is remembered.
  if (!parameters.has("after-batch") && !parameters.has("remember")) parameters.set("remember", REMEMBER);
  if (key !== undefined || !parameters.has("id")) headers.set("Idempotency-Key", key ?? randomUUID());

  return { url, headers, body: JSON.stringify(value) };
}

async function send({ url, headers, body }) {
  let response;
  let text;
  try {
    response = await fetch(url, { method: "POST", headers, body, signal: AbortSignal.timeout(TIMEOUT * 1000) });
    text = await response.text();
  } catch (cause) {
    throw new PushError(`no response from ${url.host}: ${cause.cause ?? cause}`, { cause });
  }

  if (!response.ok) throw new PushError(`status ${response.status}: ${text.trim()}`, { status: response.status });
  return JSON.parse(text).id;
}

// Returns whether another attempt may succeed.
function mayPass(error) {
  if (!(error instanceof PushError)) return false;
  return error.status === undefined || error.status >= 500 || [408, 429].includes(error.status);
}
