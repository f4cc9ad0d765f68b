// survey_client.mjs WAY TASK COUNT ORDERS: does what `survey_client.py` does, for Node.
import { once } from "node:events";
import { readFileSync } from "node:fs";
import https from "node:https";
import { createInterface } from "node:readline";
import { json } from "node:stream/consumers";

import * as dchan from "../../dchan/examples/languages/dchan.mjs";

const [way, task, count, file] = process.argv.slice(2);
const different = readFileSync(file, "utf8").trim().split("\n").map((line) => JSON.parse(line));

let ticks = 0;
let began;

/** Logs the CPU time from the first to the last tick, and the peak of the memory. */
function tick() {
  ticks += 1;
  began ??= process.cpuUsage();
  if (ticks === Number(count)) {
    const { user, system } = process.cpuUsage(began);
    console.error(`cost ${(user + system) / 1e6} ${process.resourceUsage().maxRSS / 1024}`);
  }
}

function* orders() {
  for (let number = 0; number < count; number++) {
    yield different[number % different.length];
    tick();
  }
}

async function withEachOrder(send) {
  for (const order of orders()) await send(order);
}

async function readAll(items) {
  for await (const item of items) {
    if (item.lines) tick();
  }
}

async function post(path, value, accept = "*/*") {
  const headers = { authorization: `Bearer ${process.env.DCHAN_PUSH_TOKEN}`, "content-type": "application/json", accept };
  const request = https.request(process.env.DCHAN_URL + path, { method: "POST", headers });
  const [response] = await once(request.end(JSON.stringify(value)), "response");
  if (response.statusCode >= 300) throw new Error(`${path} has the status ${response.statusCode}`);
  return response;
}

async function* events() {
  const input = await post("/calls/orders", null, "text/event-stream");
  for await (const line of createInterface({ input })) {
    if (line.startsWith("data:")) yield JSON.parse(line.slice(5));
  }
}

function write(line) {
  process.stdout.write(`${JSON.stringify(line)}\n`);
}

async function answerTasks() {
  for await (const line of createInterface({ input: process.stdin })) {
    write({ id: JSON.parse(line).id, outcome: "done" });
    tick();
  }
}

async function produceItems() {
  const items = orders();
  for await (const line of createInterface({ input: process.stdin })) {
    const { id, more = 0 } = JSON.parse(line);
    for (let credit = more; credit > 0 && ticks < count; credit--) {
      const { value, done } = items.next();
      write(done ? { id, outcome: "done" } : { id, item: value });
    }
  }
}

const tasks = {
  dchan: {
    push: () => withEachOrder((order) => dchan.push("orders", order)),
    call: () => withEachOrder((order) => dchan.call("orders", order)),
    stream: () => readAll(dchan.stream("orders", null)),
    work: () => dchan.work(tick),
    produce: () => dchan.work(orders),
  },
  bare: {
    push: () => withEachOrder(async (order) => json(await post("/queues/orders/jobs", order))),
    call: () => withEachOrder(async (order) => json(await post("/calls/orders", order))),
    stream: () => readAll(events()),
    work: answerTasks,
    produce: produceItems,
  },
};
await tasks[way][task]();
