// The "Go to" dialog.

import { ApiError, get } from "./api.js";
import { byId, notice, parse } from "./dom.js";

const dialog = /** @type {HTMLDialogElement} */ (byId("goto"));
const input = /** @type {HTMLInputElement} */ (byId("goto-input"));
const results = byId("goto-results");

let searching = new AbortController();
let latest = Promise.resolve();

/** Opens the dialog. */
export function open() {
  input.value = "";
  results.replaceChildren();
  dialog.showModal();
  latest = search();
}

async function search() {
  searching.abort();
  const { signal } = (searching = new AbortController());
  const html = await get(`/ui/part/search?${new URLSearchParams({ q: input.value })}`, signal).catch(ApiError.from);
  if (!signal.aborted) results.replaceChildren(html instanceof ApiError ? notice(html.message, html.hint) : parse(html));
}

input.addEventListener("input", () => {
  latest = search();
});

dialog.addEventListener("keydown", async (event) => {
  const stops = [input, ...results.querySelectorAll("a")];
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (step) {
    event.preventDefault();
    stops.at((stops.findIndex((stop) => stop === event.target) + step) % stops.length)?.focus();
  } else if (event.key === "Enter" && event.target === input) {
    event.preventDefault();
    await latest;
    results.querySelector("a")?.click();
  }
});

dialog.addEventListener("click", ({ target }) => {
  if (target === dialog || (target instanceof Element && target.closest("a"))) dialog.close();
});
