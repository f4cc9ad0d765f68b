// Requests to the server. None stays open, because all tabs of a browser share six connections to it.

/** The page can be under any prefix, with or without a slash at its end. */
const BASE = location.origin + location.pathname.replace(/\/?$/, "/");
/** This is longer than the server waits for a leader, so that its own explanation arrives. */
const REQUEST_SECONDS = 15;

/** Returns { ok, text, status }, or throws if no answer comes. Posts `body` if there is one. `guard.rs` explains the header. */
async function request(path, { body, signal }) {
  // The timeout also withdraws a request that the browser has not sent yet, so a click never takes effect much later.
  const timeout = AbortSignal.timeout(REQUEST_SECONDS * 1000);
  const response = await fetch(BASE + path, {
    method: body ? "POST" : "GET",
    headers: { "content-type": "application/json", "dchan-page": "1" },
    body,
    signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
    redirect: "manual",
    // Otherwise the browser lets the requests of several tabs for one address wait for each other.
    cache: "no-store",
  });
  if (response.type === "opaqueredirect") return { ok: false, text: "your login may have expired: reload the page" };

  const { ok, status } = response;
  const type = response.headers.get("content-type") ?? "";
  const text = await response.text();
  if (type === "application/problem+json") return { ok: false, text: JSON.parse(text).detail, status };
  // Only a proxy or a login answers so.
  if (!text || type.startsWith("text/html")) return { ok: false, text: `unexpected answer with the status ${status}`, status };

  // A node that was built without the feature `queue` shows the queues, but has no routes for their jobs.
  const lacksRoute = path !== "act" && (status === 404 || status === 405);
  return { ok, text: lacksRoute ? "the node that has answered lacks this feature" : text, status };
}

/** Returns the JSON at a path, or { error, unconfirmed }. An unconfirmed request may have had its effect. */
async function ask(path, signal, body) {
  try {
    const { ok, text, status } = await request(path, { signal, body });
    return ok ? JSON.parse(text) : { error: text, unconfirmed: status >= 500 };
  } catch (error) {
    return { error: whyUnanswered(error), unconfirmed: true };
  }
}

function whyUnanswered(error) {
  if (error.name === "TimeoutError") return `the server has not answered within ${time(REQUEST_SECONDS)}`;
  return error.name === "TypeError" ? "the server cannot be reached" : error.message;
}
