// Sends authenticated requests to the current server, and reads server-sent events.

export const TOKEN_KEY = "muster.token";

/** The origins that accept the token. The first one is in use. */
let origins = [location.origin];

/** An error response, or the lack of a response. */
export class ApiError extends Error {
  /**
   * @param {number} status the HTTP status; 0 without a response
   * @param {{message: string, code?: string, hint?: string | null}} details
   */
  constructor(status, { message, code, hint }) {
    super(message);
    this.status = status;
    this.code = code ?? "";
    this.hint = hint ?? "";
  }

  /** @param {unknown} error */
  static from(error) {
    if (error instanceof ApiError) return error;
    const hint = "Check that 'musterctl ui', 'muster dev' or the agent is still running.";
    return new ApiError(0, { message: `${new URL(origins[0]).host} is not responding`, hint });
  }
}

/** @param {string[]} peers the origins of other agents' dashboards */
export function setPeers(peers) {
  origins = [...new Set([...origins, ...peers])];
}

export function hasPeers() {
  return origins.length > 1;
}

/** Sends further requests to the next server. */
export function useNextServer() {
  origins = [...origins.slice(1), origins[0]];
}

/**
 * Sends a request, and throws an ApiError unless it succeeds. Status 401 also raises the event `muster:unauthorized`.
 * @param {string} path
 * @param {Omit<RequestInit, "headers"> & {headers?: Record<string, string>}} [options]
 */
export async function request(path, options = {}) {
  const token = localStorage.getItem(TOKEN_KEY);
  const headers = { ...options.headers };
  if (token && path !== "/login") headers.Authorization = `Bearer ${token}`;
  const response = await fetch(origins[0] + path, { ...options, headers, credentials: "omit" }).catch((error) => {
    throw ApiError.from(error);
  });
  if (response.ok) return response;
  const body = await response.json().catch(() => null);
  const error = new ApiError(response.status, body?.error ?? { message: `the server returned status ${response.status}` });
  if (response.status === 401 && headers.Authorization && token === localStorage.getItem(TOKEN_KEY)) {
    dispatchEvent(new Event("muster:unauthorized"));
  }
  throw error;
}

/** The time limit for a request that is not a stream. It is longer than an agent's limit for a dry run. */
const REQUEST_MS = 30_000;

/**
 * Reads a response as text.
 * @param {string} path
 * @param {AbortSignal} [signal]
 */
export async function get(path, signal) {
  const limit = AbortSignal.timeout(REQUEST_MS);
  return (await request(path, { signal: signal ? AbortSignal.any([signal, limit]) : limit })).text();
}

/**
 * Sends a POST request.
 * @param {string} path
 * @param {string} body
 * @param {Record<string, string>} [headers]
 */
export function post(path, body, headers = {}) {
  const signal = AbortSignal.timeout(REQUEST_MS);
  return request(path, { method: "POST", body, signal, headers: { "Content-Type": "application/json", ...headers } });
}

/**
 * Yields the server-sent events of each chunk of a response. EventSource cannot send an Authorization header.
 * @param {Response} response
 * @returns {AsyncGenerator<{name: string, data: any}[]>}
 */
export async function* events(response) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  while (reader) {
    const { value, done } = await reader.read();
    if (done) return;
    const frames = (rest + value).split("\n\n");
    rest = frames.pop() ?? "";
    yield frames.flatMap((frame) => {
      // Not a regular expression with anchors, which would also split at U+2028 inside the data.
      const lines = frame.split("\n");
      const field = (/** @type {string} */ prefix) => lines.find((line) => line.startsWith(prefix))?.slice(prefix.length);
      const data = field("data:");
      return data ? [{ name: field("event:")?.trim() ?? "message", data: JSON.parse(data) }] : [];
    });
  }
}

/** @param {number} milliseconds */
export function sleep(milliseconds) {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}
