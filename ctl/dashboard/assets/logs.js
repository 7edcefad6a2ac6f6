// Streams the log of a service, or of one run of a job, into the element with `data-log`.

import { ApiError, events, request, sleep } from "./api.js";
import { element } from "./dom.js";

/** @typedef {{node: string, instance: string, task: string, time: string | null, line: string}} LogLine */

/** The number of lines that are kept; older ones are removed. */
const MAX_LINES = 2000;
const RETRY_MS = 2000;

/** @type {{pane: Element, controller: AbortController} | undefined} */
let current;

/**
 * Streams into `pane`, and ends any other stream. Null ends all streams.
 * @param {Element | null} pane
 */
export function follow(pane) {
  if (pane === current?.pane) return;
  current?.controller.abort();
  current = pane ? { pane, controller: new AbortController() } : undefined;
  if (current) void run(current.pane, current.controller.signal);
}

/**
 * @param {Element} pane
 * @param {AbortSignal} signal
 */
async function run(pane, signal) {
  while (!signal.aborted) {
    const reason = await read(pane, signal).catch((error) => ApiError.from(error).message);
    if (signal.aborted || reason === undefined) return;
    pane.querySelector("[data-notice]")?.remove();
    const line = element("div", "warn", `The log is not being updated: ${reason}. Retrying.`);
    line.dataset.notice = "error";
    append(pane, [line]);
    await sleep(RETRY_MS);
  }
}

/**
 * Reads one stream, and returns the reason why it ended, or nothing if the log is complete.
 * @param {Element} pane
 * @param {AbortSignal} signal
 * @returns {Promise<string | undefined>}
 */
async function read(pane, signal) {
  let isFirst = true;
  const response = await request(pane.getAttribute("data-log") ?? "", { signal });
  pane.querySelector("[data-notice]")?.remove();
  for await (const batch of events(response)) {
    const lines = batch.filter((event) => event.name === "line").slice(-MAX_LINES);
    // Every stream begins with the most recent lines, which the previous one has already delivered.
    if (isFirst && lines.length > 0) pane.replaceChildren();
    isFirst &&= lines.length === 0;
    append(pane, lines.map((event) => render(event.data)));
    if (batch.some((event) => event.name === "finished")) {
      if (isFirst) pane.replaceChildren(element("span", "dim", "This run has no output."));
      return undefined;
    }
    const end = batch.find((event) => event.name === "end");
    if (end) return end.data.error?.message ?? "the stream has ended";
  }
  return "the stream has ended";
}

/** @param {LogLine} line */
function render({ time, instance, task, node, line }) {
  const source = element("b", "info", `${instance} ${task} on ${node}`);
  const clock = element("time", "", time?.slice(11, 23) ?? "");
  const row = element("span", "", clock, "  ", source, "  ", line);
  if (time) clock.title = row.dataset.time = time;
  return row;
}

/**
 * Inserts lines in the order of their times, because each host sends its own. Scrolls to the end unless the user has scrolled up.
 * @param {Element} pane
 * @param {Element[]} lines
 */
function append(pane, lines) {
  const isAtEnd = pane.scrollHeight - pane.scrollTop - pane.clientHeight < 24;
  for (const line of lines) {
    const time = line.getAttribute("data-time");
    let previous = pane.lastElementChild;
    while (time && previous && (previous.getAttribute("data-time") ?? "") > time) previous = previous.previousElementSibling;
    if (previous) previous.after(line);
    else pane.prepend(line);
  }
  for (let excess = pane.childElementCount - MAX_LINES; excess > 0; excess--) pane.firstElementChild?.remove();
  if (isAtEnd) pane.scrollTop = pane.scrollHeight;
}
