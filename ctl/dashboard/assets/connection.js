// Receives the server's ticks, marks the page as stale, and changes to another server.

import { ApiError, events, get, hasPeers, request, sleep, useNextServer } from "./api.js";
import { byId, setText } from "./dom.js";

/** @typedef {{version: number, revision: number, answered_by: string | null, stale: boolean, reason: string | null}} Tick */

/** The page is stale after this time without a tick. A server whose data is stale for this long is left for a peer. */
export const STALE_MS = 2000;
/** The time to wait for the first tick, if a peer could be tried instead, and if not. */
const FIRST_TICK_MS = { peers: 5000, alone: 30_000 };
const RETRY_MS = 500;

/** @type {AbortController | undefined} */
let running;
let silence = 0;
/** The last time at which the page was known to be current. */
let currentAt = 0;
/** The reasons why the page is stale; empty if it is not. */
const faults = { ticks: "", page: "" };
let hasTick = false;
/** Whether the page was loaded since the last `stop`. */
let hasPage = false;

function show() {
  const reason = faults.ticks || faults.page;
  const state = reason ? "stale" : hasTick && hasPage ? "live" : "connecting";
  if (state === "live") currentAt = Date.now();
  document.documentElement.dataset.state = state;
  setText(byId("connection"), { stale: "Stale", live: "Live", connecting: "Connecting" }[state]);
  const since = currentAt ? ` since ${new Date(currentAt).toISOString().slice(11, 19)} UTC` : "";
  const retry = hasPeers() ? "Trying the other agents." : "Retrying.";
  setText(byId("stale"), reason && `Stale${since}: ${reason}. The cluster may differ from this page. ${retry}`);
  byId("stale").hidden = !reason;
}

/**
 * Records whether the page could be refreshed.
 * @param {string} reason empty after a success
 */
export function reportPage(reason) {
  faults.page = reason;
  hasPage ||= !reason;
  if (running) show();
}

function expectTick() {
  clearTimeout(silence);
  silence = setTimeout(() => {
    faults.ticks ||= "no update has arrived from the server";
    show();
  }, STALE_MS);
}

/**
 * Yields ticks from a stream, or by polling if the tab's one stream is in use for something else.
 * @param {boolean} polls
 * @param {AbortSignal} signal
 * @returns {AsyncGenerator<Tick>}
 */
async function* ticks(polls, signal) {
  while (polls) {
    yield JSON.parse(await get("/ui/tick", signal));
    await sleep(RETRY_MS);
  }
  for await (const batch of events(await request("/v1/watch?ticks=only", { signal }))) {
    const last = batch.findLast((event) => event.name === "tick");
    if (last) yield last.data;
  }
}

/**
 * Reads ticks from the current server until it fails, stalls, or has stale data while there are peers.
 * @param {boolean} polls
 * @param {AbortSignal} stopped
 * @param {(tick: Tick) => void} onTick
 */
async function follow(polls, stopped, onTick) {
  const attempt = new AbortController();
  let stall = setTimeout(() => attempt.abort(), hasPeers() ? FIRST_TICK_MS.peers : FIRST_TICK_MS.alone);
  let freshAt = Date.now();
  try {
    for await (const tick of ticks(polls, AbortSignal.any([stopped, attempt.signal]))) {
      if (stopped.aborted) return;
      clearTimeout(stall);
      stall = setTimeout(() => attempt.abort(), hasPeers() ? STALE_MS : FIRST_TICK_MS.peers);
      expectTick();
      hasTick = true;
      faults.ticks = tick.stale ? (tick.reason ?? "the data is out of date") : "";
      setText(byId("source"), `from ${tick.answered_by ?? "an agent"} · revision ${tick.revision.toLocaleString("en")}`);
      show();
      onTick(tick);
      if (!tick.stale) freshAt = Date.now();
      else if (hasPeers() && Date.now() - freshAt > STALE_MS) return;
    }
  } finally {
    clearTimeout(stall);
    attempt.abort();
  }
}

/**
 * Receives ticks until `stop` or the next `start`.
 * @param {boolean} polls
 * @param {(tick: Tick) => void} onTick
 * @param {() => void} onServerChange
 */
export async function start(polls, onTick, onServerChange) {
  if (!running) hasTick = false;
  running?.abort();
  const { signal } = (running = new AbortController());
  expectTick();
  show();
  while (!signal.aborted) {
    const error = await follow(polls, signal, onTick).then(() => undefined, ApiError.from);
    if (signal.aborted) return;
    if (error) faults.ticks = error.message;
    show();
    if (hasPeers()) {
      useNextServer();
      onServerChange();
    }
    await sleep(RETRY_MS);
  }
}

/** Closes the stream. */
export function stop() {
  running?.abort();
  running = undefined;
  clearTimeout(silence);
  faults.ticks = faults.page = "";
  hasTick = hasPage = false;
  show();
}
