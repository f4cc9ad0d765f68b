// Workers, servers and clients for dchan. Copy this file next to your program. It needs Node 26, and no package.
//
//   import { push, work } from "./dchan.mjs";
//
//   await work((job) => console.log("hello", job.value.name)); // dchan work greetings --keep-running -- node worker.mjs
//   await push("greetings", { name: "Ann" });                  // with DCHAN_URL and DCHAN_PUSH_TOKEN in the environment
//
// `work` exchanges lines of JSON with the command that has started this program. `push`, `publish`, `call` and `stream` use
// the HTTP API of a node.

import { randomUUID } from "node:crypto";
import { closeSync, constants, fstatSync, openSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { Socket } from "node:net";
import { finished } from "node:stream";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { urlToHttpOptions } from "node:url";
import { inspect, types } from "node:util";
import { isMainThread } from "node:worker_threads";

// The timeout of one attempt to push, and the pauses between the attempts, in seconds. They take at most four minutes.
const TIMEOUT = 30;
const PAUSES = [0.25, 1, 2, 4, 8, 15];
// The founders keep each key in memory for so long after its job is over. That need only outlast the attempts.
const REMEMBER = "5m";
// After so many seconds of silence within a response, its node is lost. A stream without items has a comment every 15 s.
const SILENCE = 45;
// dchan restarts a program that writes a line of more bytes, which would end its other jobs too.
const MAX_LINE = (64 << 20) - 4;
// A longer reason for a failure is cut, in characters.
const MAX_REASON = 1 << 16;
// An integer of JSON with at least 16 digits. V8 finds the repeated `\d` ten times as fast as `\d{15}`.
const LONG_INTEGER = new RegExp(String.raw`(?<![^\s:,[])-?[1-9]${"\\d".repeat(15)}\d*(?=\s*(?:[,\]}]|$))`, "g");
// JSON.stringify writes these as {}, and so loses their content.
const OPAQUE_TYPES = [Map, Set, Promise, ArrayBuffer, Iterator];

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
 * @property {AbortSignal} signal Aborted if the job is cancelled, has gone to another worker or has exceeded --time-limit,
 *   or if the caller has left. The handler then has 5 s to end, so pass this to fetch and to timers.
 */

/**
 * The result of `push` with `details: true`.
 *
 * @typedef {object} Pushed
 * @property {string} id
 * @property {boolean | null} added False if another job has the key or the id. Null if that may be the job of an earlier
 *   attempt of this push.
 * @property {string} [warning] Says that this other job has failed, so that nothing runs.
 */

/**
 * The result of `publish`, with the fields of the response to `POST /topics/NAME`.
 *
 * @typedef {object} Published
 * @property {string} id
 * @property {number} queues The queues that have the event.
 * @property {number} known How many of them had it before.
 * @property {number} missed The full queues that were skipped, because they may miss events.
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

/** A request to the HTTP API has failed. `status` is that of the last response, or undefined if there was none. */
export class RequestError extends Error {
  constructor(message, { status, ...options } = {}) {
    super(message, options);
    this.status = status;
  }
}

/** A push or a publish has failed. */
export class PushError extends RequestError {
  name = "PushError";
}

/** A call has failed, or a stream is not whole. */
export class CallError extends RequestError {
  name = "CallError";
}

/**
 * Calls the handler for each job, for up to `--at-once` at a time, until `dchan work` stops.
 *
 * A return completes the job, and an exception fails the attempt. Under `dchan serve`, the result is the reply. Under
 * `dchan serve --stream`, the handler yields the items, and is closed if the caller leaves.
 *
 * @param {(job: Job) => unknown} handler
 */
export async function work(handler) {
  if (!("DCHAN_KEEP_RUNNING" in process.env)) refuseToRun();

  const tasks = takeStdin();
  const writeLine = await takeStdout();

  const running = new Map();
  const lines = new LineSplitter();
  for await (const chunk of tasks.setEncoding("utf8")) {
    for (const line of lines.add(chunk)) {
      const task = parse(line);
      if (!("job" in task)) {
        running.get(task.id)?.notify(task);
        continue;
      }

      const attempt = new Attempt(task, writeLine);
      running.set(task.id, attempt);
      attempt.run(handler).then((answer) => {
        running.delete(task.id);
        writeLine(answer);
      });
    }
  }

  // No more credit can come, so a stream would wait for ever.
  for (const attempt of running.values()) {
    if (attempt.isStream) attempt.cancel();
  }
}

/**
 * Adds a job to a queue, and returns its id once the job is fsynced.
 *
 * A fault of the network or the cluster is retried for half a minute or more, which adds at most one job. With a `key` of
 * your own, a repeated call adds none either, until 5 minutes after the job is over, or as `remember` says. The other
 * options are the parameters of `POST /queues/NAME/jobs`, such as `{ after: "5s", expiresAfter: "1h" }`.
 *
 * A push that adds no job says so on stderr. With `details: true`, it returns that in a `Pushed` instead.
 *
 * @template {boolean} [Details=false]
 * @param {string} queue
 * @param {unknown} value
 * @param {{ key?: string, details?: Details, [option: string]: unknown }} [options]
 * @returns {Promise<Details extends true ? Pushed : string>}
 */
export async function push(queue, value, { key, details, ...options } = {}) {
  const request = repeatableRequest(`/queues/${encodeURIComponent(queue)}/jobs`, value, key, options);
  const { reply: pushed, wasRepeated } = await sendWithRetries(request, `a push to ${queue}`);

  if (wasRepeated && !pushed.added) {
    const mayBeTaken = isSet(key) || ["id", "unique", "after-batch"].some((name) => request.parameters.has(name));
    pushed.added = mayBeTaken ? null : true;
  }
  if (details) return pushed;

  if (pushed.warning || pushed.added === false) {
    console.error(`a push to ${queue} has added no job beside ${pushed.id}: ${pushed.warning ?? "its key or id is taken"}`);
  }
  return pushed.id;
}

/**
 * Adds an event to each queue that subscribes to the topic, and returns once it is fsynced.
 *
 * Retries and `key` work as for `push`. The other options are the parameters of `POST /topics/NAME`. An event without any
 * subscriber is dropped, with a warning on stderr.
 *
 * @param {string} topic
 * @param {unknown} value
 * @param {{ key?: string, [option: string]: unknown }} [options]
 * @returns {Promise<Published>}
 */
export async function publish(topic, value, { key, ...options } = {}) {
  const request = repeatableRequest(`/topics/${encodeURIComponent(topic)}`, value, key, options);
  const { reply } = await sendWithRetries(request, `a publish to ${topic}`);

  const { warning, ...published } = reply;
  if (warning) console.error(`a publish to ${topic}: ${warning}`);
  return published;
}

/**
 * Calls a service, and returns its reply. `within` is the timeout, such as "500ms" or a number of seconds.
 *
 * The node sends an `idempotent` call to another server if the first one is lost. No other call runs twice.
 *
 * @param {string} service
 * @param {unknown} value
 * @param {{ within?: string | number, idempotent?: boolean, signal?: AbortSignal }} [options]
 * @returns {Promise<any>}
 */
export async function call(service, value, { signal, ...options } = {}) {
  const request = new ApiRequest(CallError, `/calls/${encodeURIComponent(service)}`, value, options);
  return await request.reply(secondsOf(options.within ?? "10s") + TIMEOUT, signal);
}

/**
 * Calls a service that streams, and yields its items. The call is made when the first item is asked for.
 *
 * The iterator ends normally only if the stream is whole, and otherwise throws a `CallError`. Leaving its loop or aborting
 * `signal` cancels the handler. `within` limits the wait until a handler has begun, and `itemWithin` the wait for each item.
 *
 * @param {string} service
 * @param {unknown} value
 * @param {{ within?: string | number, itemWithin?: string | number, idempotent?: boolean, signal?: AbortSignal }} [options]
 * @returns {AsyncGenerator<any, void>}
 */
export async function* stream(service, value, { signal, ...options } = {}) {
  const request = new ApiRequest(CallError, `/calls/${encodeURIComponent(service)}`, value, options);
  request.headers["Accept"] = "text/event-stream";
  const timeout = secondsOf(options.within ?? "10s") + secondsOf(options.itemWithin ?? "1h") + TIMEOUT;

  let count = 0;
  let isWhole = false;
  const events = new EventSplitter();
  try {
    // The response is read beyond its last event, because only then is its connection kept.
    for await (const chunk of request.chunks(timeout, signal)) {
      for (const { name, data } of events.add(chunk)) {
        signal?.throwIfAborted();
        if (name === "message") {
          count += 1;
          yield request.parse(data);
        } else if (name === "error") {
          const problem = request.parse(data);
          throw request.error(`the stream has failed after ${count} items: ${problem.detail}`, problem.status);
        } else if (name === "end") {
          isWhole = request.parse(data).items === count;
        }
      }
    }
  } catch (error) {
    if (!isWhole) throw error;
  }

  if (!isWhole) throw request.error(`the stream was cut after ${count} items`);
}

// Running handlers

function refuseToRun() {
  let command = "DCHAN_SERVICE" in process.env ? "serve NAME" : "work QUEUE";
  if ("DCHAN_STREAM" in process.env) command += " --stream";
  console.error(`this program needs the option --keep-running: dchan ${command} --keep-running -- COMMAND`);

  // A shell around this program may hide its exit status, and so complete the job. It is in the job's process group.
  if ("DCHAN_ATTEMPT" in process.env) {
    process.on("SIGTERM", () => {});
    process.kill(0, "SIGTERM");
  }
  process.exit(1);
}

// Returns the stream of tasks, and keeps it from the handler's children: ssh or ffmpeg would read the next jobs.
function takeStdin() {
  const tasks = reopenPipe(0, constants.O_RDONLY);
  if (tasks === undefined) return process.stdin;

  process.stdin.destroy();
  replaceDescriptor(0, "/dev/null", "r");
  return new Socket({ fd: tasks, writable: false });
}

// Returns the function that writes a line for dchan. All that the handler and its children print goes to stderr instead.
async function takeStdout() {
  let write = process.stdout.write.bind(process.stdout);
  process.stdout.write = process.stderr.write.bind(process.stderr);
  // What the program has printed before may still be on its way.
  await new Promise((resolve) => write("", resolve));

  const answers = reopenPipe(1, constants.O_WRONLY);
  if (answers !== undefined) {
    replaceDescriptor(1, canOpen("/dev/fd/2", "a") ? "/dev/fd/2" : "/dev/null", "a");
    const pipe = new Socket({ fd: answers, readable: false });
    write = pipe.write.bind(pipe);
  }
  return (line) => write(`${line}\n`);
}

// Returns a descriptor for the same pipe that no child inherits. Node has no `dup`, but /dev/fd does the same.
function reopenPipe(descriptor, flags) {
  // A thread that runs the same program has an empty stdin, but shares the descriptors.
  if (!isMainThread) return undefined;

  const status = fstatSync(descriptor);
  if (!status.isFIFO() && !status.isSocket()) return undefined;

  try {
    return openSync(`/dev/fd/${descriptor}`, flags);
  } catch (error) {
    // Linux refuses this for a socket, and for the pipe of another user.
    const name = descriptor === 0 ? "stdin" : "stdout";
    console.error(`dchan.mjs cannot keep ${name} from child processes, so do not let them inherit it: ${error.message}`);
    return undefined;
  }
}

// Node has no `dup2` either, but a file that is opened gets the lowest free descriptor.
function replaceDescriptor(descriptor, path, flags) {
  closeSync(descriptor);
  if (openSync(path, flags) !== descriptor) {
    throw new Error(`another thread has taken descriptor ${descriptor}: call work() while no file is being opened`);
  }
}

function canOpen(path, flags) {
  try {
    closeSync(openSync(path, flags));
    return true;
  } catch {
    return false;
  }
}

// Turns what the handler returns or throws for one task into lines for dchan.
class Attempt {
  #job;
  #writeLine;
  #cancellation = new AbortController();
  // The items that the stream may still send, and the function that ends its wait for more.
  #credit = 0;
  #wake = () => {};

  constructor(task, writeLine) {
    this.isStream = task.stream === true;
    this.#writeLine = writeLine;
    this.#job = {
      value: task.job,
      id: task.id,
      attempt: task.attempt,
      idempotencyKey: task.idempotency_key,
      topic: task.topic,
      headers: task.headers,
      signal: this.#cancellation.signal,
    };
  }

  notify(line) {
    if (line.cancel) {
      this.cancel();
    } else if (line.more) {
      this.#credit += line.more;
      this.#wake();
    }
  }

  cancel() {
    this.#cancellation.abort();
    this.#wake();
  }

  // Calls the handler, and returns the answer. The items of a stream are sent first.
  async run(handler) {
    try {
      const result = await handler(this.#job);
      if (!this.isStream) return this.#done(result);

      await this.#send(result);
      return this.#done();
    } catch (error) {
      return this.#fail(error);
    }
  }

  get #isCancelled() {
    return this.#cancellation.signal.aborted;
  }

  async #send(result) {
    const iterate = result?.[Symbol.asyncIterator] ?? result?.[Symbol.iterator];
    if (!iterate || typeof result === "string" || ArrayBuffer.isView(result)) {
      throw new TypeError(`with --stream, the handler must yield its items, but it has returned ${typeof result}`);
    }

    const items = iterate.call(result);
    try {
      while (await this.#takeCredit()) {
        const { done, value } = await items.next();
        if (done) return;

        const item = stringify((await value) ?? null);
        if (item === undefined) throw new TypeError(`the item is a ${typeof value}, which JSON cannot hold`);
        this.#writeLine(checkSize(`{"id":${JSON.stringify(this.#job.id)},"item":${item}}`));
      }
    } finally {
      await items.return?.();
    }
  }

  // Returns false if the stream is cancelled.
  async #takeCredit() {
    // A generator that never waits must not keep the others from running, nor its cancellation from arriving.
    await nextTurn();

    while (this.#credit === 0 && !this.#isCancelled) {
      await new Promise((resolve) => (this.#wake = resolve));
    }
    this.#credit -= 1;
    return !this.#isCancelled;
  }

  #done(result) {
    if (types.isGeneratorObject(result)) {
      throw new TypeError("the handler is a generator, which nothing runs except `dchan serve --stream --keep-running`");
    }
    if (this.#isCancelled) return this.#failure("fail", "the handler may have left it unfinished");

    const isCall = this.#job.idempotencyKey === undefined;
    return this.#answer("done", isCall ? { answer: result } : {});
  }

  #fail(error) {
    if (error instanceof Refuse) return this.#failure("refuse", error.message);
    if (error instanceof Snooze) return this.#answer("snooze", { seconds: error.seconds });
    if (this.#isCancelled && error?.name === "AbortError") return this.#done();

    console.error(`attempt ${this.#job.attempt} of job ${this.#job.id}:`, error);
    return this.#failure("fail", error instanceof Error ? String(error) : inspect(error));
  }

  #failure(outcome, reason) {
    // A text that was cut short may end with half a character.
    return this.#answer(outcome, { reason: String(reason).slice(0, MAX_REASON).toWellFormed() });
  }

  #answer(outcome, details) {
    return checkSize(stringify({ id: this.#job.id, outcome, ...details }));
  }
}

function checkSize(line) {
  const size = Buffer.byteLength(line);
  if (size <= MAX_LINE) return line;

  throw new RangeError(`the item or reply is too large: its line has ${size} bytes, and may have ${MAX_LINE}`);
}

// Using the HTTP API

// The address and the token of the API, from the environment.
class Endpoint {
  static #last;
  #variables;

  // Checks the variables only if they have changed.
  static current(Failure) {
    const { DCHAN_URL: base, DCHAN_PUSH_TOKEN: token } = process.env;
    const last = Endpoint.#last;
    if (last && last.#variables.base === base && last.#variables.token === token) return last;

    Endpoint.#last = new Endpoint(Failure, { base, token });
    return Endpoint.#last;
  }

  constructor(Failure, variables) {
    // The file of a secret often ends with a newline.
    const base = variables.base?.trim();
    const token = variables.token?.trim();

    // These errors do not quote the variables, which may have been swapped.
    if (!base || !token) {
      const action = Failure === PushError ? "a push" : "a call";
      throw new Failure(`${action} needs DCHAN_URL and DCHAN_PUSH_TOKEN: the address and the token of a node with --http`);
    }
    if (!/^[!-~]+$/.test(token)) throw new Failure("DCHAN_PUSH_TOKEN has a space or another character that no token has");
    if (!/^https?:\/\/[^\s/?#@]+(\/[^\s?#]*)?$/i.test(base) || !URL.canParse(base)) {
      throw new Failure("DCHAN_URL must have the form http://HOST:PORT or https://HOST:PORT, without a user or a query");
    }

    this.#variables = variables;
    this.token = token;
    this.origin = new URL(base).origin;
    this.url = urlToHttpOptions(new URL(base));
  }

  // Node's global agent keeps the connection for the next request. `fetch` would not wait for more than five minutes.
  post(path, headers, signal) {
    const { protocol, hostname, port, pathname } = this.url;
    const client = protocol === "https:" ? https : http;
    return client.request({
      method: "POST",
      hostname,
      port,
      path: pathname.replace(/\/+$/, "") + path,
      headers: { "Authorization": `Bearer ${this.token}`, ...headers },
      signal,
    });
  }
}

// A POST to the HTTP API. It throws errors of the class `Failure`, and none of them has the token.
class ApiRequest {
  headers = { "Content-Type": "application/json" };
  parameters = new URLSearchParams();
  #Failure;
  #endpoint;
  #path;
  #body;

  constructor(Failure, path, value, options) {
    this.#Failure = Failure;
    this.#endpoint = Endpoint.current(Failure);
    this.#path = path;
    this.#body = Buffer.from(stringify(value) ?? "");

    for (const [name, option] of Object.entries(options)) {
      const dashed = name.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`);
      for (const item of [option ?? []].flat()) this.parameters.append(dashed, textOf(name, item));
    }
  }

  // Returns the value of a response with a status of success. The timeout is for its beginning, in seconds.
  async reply(timeout, signal) {
    const exchange = this.#send(timeout, signal);
    try {
      const response = await this.#succeeds(exchange);
      const text = await exchange.textOf(response);
      // An abort discards what has not been read.
      signal?.throwIfAborted();
      return this.parse(text);
    } catch (cause) {
      throw this.#errorFor(cause, exchange, signal);
    } finally {
      exchange.stopTimer();
    }
  }

  // Like `reply`, but yields the text as it arrives.
  async *chunks(timeout, signal) {
    const exchange = this.#send(timeout, signal);
    try {
      for await (const chunk of await this.#succeeds(exchange)) {
        // The time that the reader takes does not count.
        exchange.stopTimer();
        yield chunk;
        exchange.expectMore();
      }
    } catch (cause) {
      throw this.#errorFor(cause, exchange, signal);
    } finally {
      exchange.stopTimer();
    }
  }

  parse(text) {
    try {
      return parse(text);
    } catch {
      throw this.error(`the response from ${this.#endpoint.origin} is not JSON: is that a node of dchan?`, 200);
    }
  }

  error(message, status) {
    // The error page of a proxy may repeat the request.
    return new this.#Failure(message.replaceAll(this.#endpoint.token, "[token]"), { status });
  }

  #send(timeout, signal) {
    const query = this.parameters.size > 0 ? `?${this.parameters}` : "";
    return new Exchange(this.#endpoint.post(this.#path + query, this.headers, signal), this.#body, timeout);
  }

  // Returns the response, if it has a status of success.
  async #succeeds(exchange) {
    const response = await exchange.response;
    if (response.statusCode < 300) return response;

    const problem = this.#explain(response.statusCode, (await exchange.textOf(response)).trim());
    throw this.error(`status ${response.statusCode}: ${problem}`, response.statusCode);
  }

  #errorFor(cause, exchange, signal) {
    if (signal?.aborted) return signal.reason;
    if (cause instanceof RequestError) return cause;

    // The cause is left out, because it may quote a response, and so the token.
    const reason = exchange.hasTimedOut ? "timed out" : cause.message || cause.code;
    return this.error(`no whole response from ${this.#endpoint.origin}: ${reason}`);
  }

  // Returns the `detail` of a node's problem, or else the body, which may be from a proxy.
  #explain(status, body) {
    let detail;
    try {
      detail = JSON.parse(body).detail;
    } catch {
      return body;
    }

    // The node's advice is about a header, which the program does not see.
    if (status !== 406) return detail ?? body;
    return "Accept" in this.headers ? "the service does not stream: use call()" : "the service streams: use stream()";
  }
}

// One attempt of a request, with its timeouts. It listens to events, because iterators would cost as much as all the rest.
class Exchange {
  hasTimedOut = false;
  #request;
  #timeout;
  #timer;

  constructor(request, body, timeout) {
    this.#request = request;
    this.#timeout = timeout;
    this.#startTimer(timeout);

    this.response = new Promise((resolve, reject) => {
      // An error during the response also ends the reading of its body, and is reported from there.
      request.on("error", reject);
      request.on("response", (response) => resolve(response.setEncoding("utf8")));
      request.end(body);
    });
  }

  // Reads the whole body of the response.
  textOf(response) {
    return new Promise((resolve, reject) => {
      let text = "";
      response.on("data", (chunk) => {
        text += chunk;
        if (!response.complete) this.expectMore();
      });
      finished(response, (error) => (error ? reject(error) : resolve(text)));
    });
  }

  expectMore() {
    this.stopTimer();
    this.#startTimer(Math.min(this.#timeout, SILENCE));
  }

  stopTimer() {
    clearTimeout(this.#timer);
  }

  #startTimer(seconds) {
    this.#timer = setTimeout(() => {
      this.hasTimedOut = true;
      this.#request.destroy();
    }, seconds * 1000);
  }
}

// Returns a push or a publish that adds nothing if it is sent again.
function repeatableRequest(path, value, key, options) {
  const request = new ApiRequest(PushError, path, value, options);
  const { parameters, headers } = request;

  // The follow-up of a batch is safe to repeat by itself. So is a job with an id, while that is remembered.
  if (!parameters.has("after-batch") && !parameters.has("remember")) parameters.set("remember", REMEMBER);
  if (isSet(key) || !parameters.has("id")) headers["Idempotency-Key"] = isSet(key) ? headerValue(key) : randomUUID();
  return request;
}

async function sendWithRetries(request, action) {
  let wasRepeated = false;
  for (const pause of PAUSES) {
    try {
      return { reply: await request.reply(TIMEOUT), wasRepeated };
    } catch (error) {
      if (!mayPass(error)) throw error;
      console.error(`${action} is tried again in ${pause} s: ${error.message}`);
      await sleep(pause * 1000);
      wasRepeated = true;
    }
  }

  return { reply: await request.reply(TIMEOUT), wasRepeated };
}

// Returns whether another attempt may succeed.
function mayPass(error) {
  if (!(error instanceof PushError)) return false;
  return error.status === undefined || error.status >= 500 || [408, 429].includes(error.status);
}

// Splits a text into server-sent events. An event that is cut off lacks its empty line.
class EventSplitter {
  #lines = new LineSplitter();
  #event = { name: "message", data: "" };

  // Returns the events that this part of the text completes.
  add(chunk) {
    const events = [];
    for (const line of this.#lines.add(chunk)) {
      if (line.startsWith("event:")) {
        this.#event.name = line.slice("event:".length).trim();
      } else if (line.startsWith("data:")) {
        this.#event.data += line.slice("data:".length);
      } else if (line === "" || line === "\r") {
        if (this.#event.data) events.push(this.#event);
        this.#event = { name: "message", data: "" };
      }
    }
    return events;
  }
}

// Returns a character for each byte of the key in UTF-8, because Node sends headers as Latin-1.
function headerValue(key) {
  const bytes = Buffer.from(textOf("the key", key)).toString("latin1");
  const value = bytes.replace(/^[\t\n\r ]+|[\t\n\r ]+$/g, "");

  if (/[^\t -~\x80-\xff]/.test(value)) {
    throw new PushError("the key has a line break or another control character, which HTTP cannot carry");
  }
  return value;
}

// Refuses a value that has the same text as different ones, because their jobs would be taken for duplicates.
function textOf(name, value) {
  const text = String(value);
  if (text === "[object Object]") throw new TypeError(`${name} is an object: expected a text, or for headers ["to=ann"]`);
  if (!text.isWellFormed()) throw new TypeError(`${name} has half of a character, which UTF-8 cannot encode`);
  return text;
}

// Returns an upper bound for a timeout of the API. The node parses all its forms, and allows an hour.
function secondsOf(duration) {
  const units = { "ms": 0.001, "s": 1, "": 1, "m": 60 };
  const simple = /^(\d+(?:\.\d+)?)(ms|s|m|)$/.exec(duration);
  return simple ? Math.min(simple[1] * units[simple[2]], 3600) : 3600;
}

function isSet(option) {
  return option !== undefined && option !== null;
}

// Reading and writing JSON

// Refuses a value whose content JSON.stringify would lose.
function stringify(value) {
  const text = JSON.stringify(value);
  if (text?.includes("{}")) checkContent(value, "");
  return text;
}

// Visits what JSON.stringify has visited. A replacer could do that too, but would take five times as long.
function checkContent(value, key) {
  if (typeof value !== "object" || value === null) return;

  const part = typeof value.toJSON === "function" ? value.toJSON(String(key)) : value;
  if (Array.isArray(part)) return part.forEach(checkContent);
  if (typeof part !== "object" || part === null) return;

  if (part.constructor !== Object && OPAQUE_TYPES.some((type) => part instanceof type)) {
    throw new TypeError(`JSON cannot hold a ${part[Symbol.toStringTag]}: expected a plain object or an array`);
  }
  for (const name of Object.keys(part)) checkContent(part[name], name);
}

// `readline` would also end a line at U+2028, which a string of JSON may contain.
class LineSplitter {
  #unfinished = "";

  // Returns the lines that this part of the text completes.
  add(chunk) {
    const lines = chunk.split("\n");
    lines[0] = this.#unfinished + lines[0];
    this.#unfinished = lines.pop();
    return lines;
  }
}

// JSON.parse rounds integers above 2^53, such as 64-bit ids. This puts them in quotes first, because a reviver is slow.
function parse(text) {
  let position = 0;
  let isInString = false;

  function quoteIfRounded(digits, start) {
    if (Number.isSafeInteger(Number(digits))) return digits;

    for (; position < start; position++) {
      if (text[position] === "\\") position++;
      else if (text[position] === '"') isInString = !isInString;
    }
    return isInString ? digits : `"${digits}"`;
  }

  return JSON.parse(text.replace(LONG_INTEGER, quoteIfRounded));
}
