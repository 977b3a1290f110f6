/** Requests to the server of a page, and its stream of events. */

/** A server sends an event every second, and counts as lost after this many milliseconds without one. */
const SILENCE = 3500;
const TIMEOUT = 12_000;
/** Milliseconds before a stream that has ended is opened again. */
export const RECONNECT_DELAY = 1000;

export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
export const visibilityChange = () =>
  new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));

/**
 * Return the JSON response to a GET, or to a POST of `content`. It `isFallback` if the node could not tell whether its
 * data is current. An error has the `status` and the `answer`, if there were any.
 */
export async function request(path, content, headers) {
  const post = { method: "POST", headers: { ...headers, "Content-Type": "application/json" } };
  const options = content === undefined ? { headers } : { ...post, body: JSON.stringify(content) };
  const response = await fetch(path, { signal: AbortSignal.timeout(TIMEOUT), ...options }).catch(() => {
    throw new Error(`${location.host} did not respond`);
  });
  // A proxy's error is not JSON.
  const answer = await response.json().catch(() => null);
  if (response.ok && answer) return { ...answer, isFallback: response.headers.has("Hraftd-Fallback") };
  const message = answer?.error ?? `unexpected response from ${location.host} (status ${response.status})`;
  throw Object.assign(new Error(message), { status: response.ok ? undefined : response.status, answer });
}

/** Yield the events of GET /events in batches, until the stream ends. Throw if it is refused or falls silent. */
export async function* eventBatches(headers) {
  const control = new AbortController();
  const abort = () => control.abort();
  let timer = setTimeout(abort, SILENCE);
  try {
    const response = await fetch("events", { signal: control.signal, headers });
    if (!response.ok) throw Object.assign(new Error("the events were refused"), { status: response.status });
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let text = ""; ; ) {
      const { done, value } = await reader.read();
      if (done) return;
      clearTimeout(timer);
      const blocks = (text + value).split("\n\n");
      text = blocks.pop();
      yield blocks.filter((block) => block.startsWith("data: ")).map((block) => JSON.parse(block.slice(6)));
      timer = setTimeout(abort, SILENCE);
    }
  } finally {
    clearTimeout(timer);
    abort();
  }
}
