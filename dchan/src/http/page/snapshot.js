// Keeps the snapshot of the cluster up to date, and looks things up in it. `overview/snapshot.rs` describes its fields.

/** A hidden tab only needs the number of problems in its title. */
const HIDDEN_POLL_MILLIS = 15000;
/** An answer that takes longer makes the numbers stale. A silent node delays a snapshot by up to 3 s. */
const LATE_MILLIS = 5000;

let snapshot;
let nodesByAddress;
let channelsByName;
let troublesByTarget;

/** `asked` is the time of the last request, and `heard` that of `snapshot`. `error` says why no newer one has come. */
const feed = { asked: 0, heard: 0, error: "", isAsking: false, isFrozen: false };

async function pollSnapshot() {
  const isDue = !document.hidden || Date.now() - feed.asked > HIDDEN_POLL_MILLIS;
  if (!isDue || feed.isAsking || feed.isFrozen) return;

  feed.asked = Date.now();
  feed.isAsking = true;
  const late = setTimeout(() => receive({ error: "the server is slow to answer" }), LATE_MILLIS);
  const answer = await ask("snapshot");
  clearTimeout(late);
  feed.isAsking = false;
  receive(answer);
}

function receive(answer) {
  if (feed.isFrozen) return;

  feed.error = answer.error;
  if (!answer.error) {
    feed.heard = Date.now();
    if (snapshot) keepLastSeen(answer);
    snapshot = answer;
    indexSnapshot();
  }
  render();
}

/** Without a leader, the server keeps the queues but not their batches and topics. The batches would seem to have ended. */
function keepLastSeen(next) {
  const isFromLeader = next.copies.length > 0 || next.batches.length > 0 || next.topics.length > 0;
  if (isFromLeader || !next.channels.some((channel) => channel.queue)) return;

  next.batches = snapshot.batches;
  next.batch_count = snapshot.batch_count;
  next.topics = snapshot.topics;
}

function indexSnapshot() {
  nodesByAddress = new Map(snapshot.nodes.map((node) => [node.name, node]));
  channelsByName = new Map(snapshot.channels.map((channel) => [channel.name, channel]));

  troublesByTarget = new Map();
  for (const trouble of [...snapshot.troubles, ...snapshot.hints]) {
    for (const target of trouble.on) {
      if (!troublesByTarget.has(target)) troublesByTarget.set(target, []);
      troublesByTarget.get(target).push(trouble);
    }
  }
}

function toggleFreeze() {
  feed.isFrozen = Boolean(snapshot) && !feed.isFrozen;
  render();
}

/** A target is what a problem concerns, such as `channel/mails`. */
const troublesOf = (target) => troublesByTarget.get(target) ?? [];
const worstLevel = (troubles) => Math.max(0, ...troubles.map((trouble) => trouble.level));
const isOutage = ({ kind }) => kind === "no-leader" || kind === "queues-no-leader";
const lacksLeader = ({ troubles } = snapshot) => troubles.some(({ kind, includes }) => [kind, ...includes].includes("queues-no-leader"));

const nodeName = (addr) => nodesByAddress.get(addr)?.display_name || addr;
const channelNamed = (name) => channelsByName.get(name);

/** Until a leader has answered, any name without a plain receiver may be that of a queue. */
const isQueue = (channel) => channel.queue || (channel.incomplete && channel.workers.every((worker) => worker.places));
const allQueues = () => snapshot.channels.filter(isQueue);
const plainChannels = () => snapshot.channels.filter((channel) => !isQueue(channel));

/** Lists a part of the `dispatch` of queues, such as their schedules, each with the name of its queue as `channel`. */
function dispatchRows(queues, part) {
  return queues.flatMap((queue) => queue.dispatch[part].map((row) => ({ ...row, channel: queue.name })));
}

/** The number of jobs in a state. It is `null` if they cannot be counted, because such a queue must not look empty. */
function jobCount(queue, state) {
  const count = state === "delayed" ? queue.later : queue[state];
  return queue.incomplete && !count ? null : count;
}
