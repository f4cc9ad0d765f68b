// Numbers, times and users' texts as the page shows them. `short`, `time` and `millis` are as in `overview/units.rs`.

const UNKNOWN = "–";
/** The characters that are shown as escapes, as in `is_invisible` of `text.rs`. */
const INVISIBLE = /[\p{Cc}\p{Bidi_Control}\u2028\u2029\xad\u200b\u2060-\u2064\u206a-\u206f\u115f\u1160\u3164\ufeff\uffa0\ufff9-\ufffb]/gu;
const SHORT_ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t", "\0": "\\0" };
const GRAPHEMES = new Intl.Segmenter();
/** How many characters are shown before the place at which texts differ. A phone has room for about twice as many. */
const CONTEXT_CHARS = 12;
const WHOLE_NUMBERS = new Intl.NumberFormat("en");
const DATES = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "medium" });
const ZONES = new Intl.DateTimeFormat("en", { timeZoneName: "short" });

const sum = (numbers) => numbers.reduce((total, number) => total + (number ?? 0), 0);

/** 7.1, 412, 1.2k, 100k */
function short(number) {
  for (const unit of ["", "k", "M", "G"]) {
    if (number < 999.5) return number.toFixed(number < 9.95 && number % 1 ? 1 : 0) + unit;
    number /= 1000;
  }
  return "many";
}

/** 412, 12,480, 1.2M */
const whole = (number) => number < 1e6 ? WHOLE_NUMBERS.format(number) : short(number);

/** 1 job, 38 jobs */
const counted = (number, noun) => `${whole(number)}\u00a0${noun}${number === 1 ? "" : "s"}`;

/** 1 job, 1,204,311 jobs */
const exactJobs = (number) => `${WHOLE_NUMBERS.format(number)} ${number === 1 ? "job" : "jobs"}`;

/** 412 B, 1.2 MB */
const bytes = (number) => short(number).replace(/[kMG]?$/, "\u00a0$&B");

/** Rounds down, so that only what is complete has 100%. */
const percent = (part, all) => `${Math.floor(100 * part / (all || 1))}%`;

/** Seconds: 14 s, 3 min, 3.2 h, 12 d */
function time(seconds) {
  if (seconds < 59.5) return `${seconds.toFixed()}\u00a0s`;
  if (seconds < 3600) return `${Math.max(1, Math.floor(seconds / 60))}\u00a0min`;
  return seconds < 86400 ? `${short(seconds / 3600)}\u00a0h` : `${Math.floor(seconds / 86400)}\u00a0d`;
}

const ago = (seconds) => `${time(seconds)} ago`;

/** Milliseconds: 7.5 ms, 1.2 s */
const millis = (time) => time < 999.5 ? `${short(time)}\u00a0ms` : `${short(time / 1000)}\u00a0s`;

/** The local date and time: 2027-01-31 14:05:09 GMT+1 */
function date(moment) {
  const then = new Date(moment);
  if (isNaN(then)) return "never";

  const zone = ZONES.formatToParts(then).find((part) => part.type === "timeZoneName");
  return `${DATES.format(then)} ${zone.value}`;
}

/** An id is looked up by its first digits. Ids that count, or that begin with a time, differ only at their ends. */
const shortId = (id) => `${id.slice(0, 6)}…${id.slice(-4)}`;

/**
 * Maps each text to its part from shortly before the place at which it differs from the most similar one. The errors of a
 * command begin alike, often for longer than a column is wide.
 */
function withoutCommonStarts(texts) {
  const sorted = [...new Set(texts)].sort();
  const shortened = new Map();
  for (const [index, text] of sorted.entries()) {
    // The text that shares the longest start with this one is a neighbour.
    const common = Math.max(commonLength(text, sorted[index - 1]), commonLength(text, sorted[index + 1]));
    const start = startOfContext(text, common);
    shortened.set(text, start > 0 ? `…${text.slice(start)}` : text);
  }
  return shortened;
}

function commonLength(text, other = "") {
  let length = 0;
  while (length < text.length && text[length] === other[length]) length += 1;
  return length;
}

/** Finds a place shortly before `position` at which to begin reading: after a colon, or else at a word. */
function startOfContext(text, position) {
  const earliest = position - CONTEXT_CHARS;
  if (earliest <= 0) return 0;

  const context = text.slice(earliest, position);
  if (context.includes(": ")) return earliest + context.lastIndexOf(": ") + 2;
  if (context.includes(" ")) return earliest + context.indexOf(" ") + 1;
  return GRAPHEMES.segment(text).containing(earliest).index;
}

/** Splits a text where it may be cut: not between a letter and its marks, nor within an emoji. */
const graphemes = (text) => Array.from(GRAPHEMES.segment(text), ({ segment }) => segment);

const capitalized = (word) => word[0].toUpperCase() + word.slice(1);

/** Escapes invisible characters, with which a name could pretend to be another one. */
function visible(text) {
  const escape = (char) => SHORT_ESCAPES[char] ?? `\\u{${char.codePointAt().toString(16)}}`;
  return String(text).replace(INVISIBLE, escape);
}

/** Like `visible`, and keeps line breaks and tabs. */
const visibleLines = (text) => text.replaceAll("\r\n", "\n").replace(/[^\n\t]+/g, visible);

/** Indents a text if it is JSON. Its tokens stay as they are, because parsing would round large numbers. */
function indented(text) {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, 20))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\[[\d,]*\]|\{\}|[[\]{},:]|\s+/g, (token) => {
    if (token === "{" || token === "[") {
      depth += 1;
      return token + newline();
    }
    if (token === "}" || token === "]") {
      depth -= 1;
      return newline() + token;
    }
    if (token === ",") return token + newline();
    return token === ":" ? ": " : token.trim();
  });
}
