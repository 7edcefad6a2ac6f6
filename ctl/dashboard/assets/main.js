// Logs in, and connects the other modules.

import * as actions from "./actions.js";
import { ApiError, TOKEN_KEY, get, post, setPeers } from "./api.js";
import * as connection from "./connection.js";
import { byId, setText, toast } from "./dom.js";
import * as goto from "./goto.js";
import * as logs from "./logs.js";
import * as pages from "./pages.js";

/** The page to open after a login at an identity provider. */
const RETURN_KEY = "muster.return";

let isLoggedIn = false;
/** @type {"closed" | "ticks" | "log"} The use of this tab's one stream. */
let stream = "closed";

/** Opens the stream that the current page needs. A hidden tab has none, because browsers allow only six per server. */
function updateStream() {
  const isActive = isLoggedIn && !document.hidden;
  const pane = isActive ? document.querySelector("[data-log]") : null;
  const wanted = pane ? "log" : isActive ? "ticks" : "closed";
  logs.follow(pane);
  if (wanted === stream) return;
  stream = wanted;
  if (isActive) void connection.start(wanted === "log", pages.onTick, onServerChange);
  else connection.stop();
}

function onServerChange() {
  logs.follow(null);
  pages.navigate();
}

/** @param {string} message the reason why a login is needed; may be empty */
function showLogin(message) {
  isLoggedIn = false;
  pages.clear();
  updateStream();
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  document.documentElement.dataset.state = "login";
  byId("app").hidden = true;
  byId("login").hidden = false;
  setText(byId("login-error"), message);
  byId("login-error").hidden = !message;
}

async function showApp() {
  isLoggedIn = true;
  byId("login").hidden = true;
  byId("app").hidden = false;
  pages.navigate();
  updateStream();
  // The connection reports failures; the user's name is not worth a message of its own.
  const { user = "", role = "", expires } = JSON.parse(await get("/ui/session").catch(() => "{}"));
  setText(byId("user"), user);
  setText(byId("role"), role);
  const isSoon = expires && Date.parse(expires) - Date.now() < 86_400_000;
  setText(byId("expires"), expires ? `Expires ${isSoon ? `${expires.slice(11, 16)} UTC` : expires.slice(0, 10)}` : "");
}

/** Redeems the login code in the URL, if there is one, and shows the page or the login screen. */
async function enter() {
  const parameters = new URLSearchParams(location.hash.startsWith("#/") ? "" : location.hash.slice(1));
  const code = parameters.get("code");
  let failure = parameters.get("error") ?? "";
  if (code || failure) {
    history.replaceState(null, "", sessionStorage.getItem(RETURN_KEY) ?? "#/");
    sessionStorage.removeItem(RETURN_KEY);
  }
  if (code) {
    try {
      localStorage.setItem(TOKEN_KEY, (await (await post("/login", JSON.stringify({ code }))).json()).token);
    } catch (caught) {
      const { message, hint } = ApiError.from(caught);
      failure = [message, hint].filter(Boolean).join("; ");
    }
  }
  if (!localStorage.getItem(TOKEN_KEY)) return showLogin(failure);
  if (failure) toast(`${failure}. The previous login is still in use.`);
  if (isLoggedIn && !code) pages.navigate();
  else await showApp();
}

async function logOut() {
  const error = await post("/logout", "{}").then(() => undefined, ApiError.from);
  localStorage.removeItem(TOKEN_KEY);
  const isRevoked = !error || error.status === 401;
  showLogin(isRevoked ? "" : `This browser is logged out, but the login was not revoked: ${error.message}.`);
}

/** @param {Element} button */
async function copy(button) {
  const text = button.parentElement?.querySelector("code")?.textContent ?? "";
  await navigator.clipboard.writeText(text).then(
    () => toast("Copied."),
    () => toast("The browser denied access to the clipboard. Select the text to copy it."),
  );
}

async function loadOptions() {
  // Without the options there are no peers and no single sign-on, and everything else works.
  const { oidc = false, peers = [] } = JSON.parse(await get("/login").catch(() => "{}"));
  setPeers(peers);
  byId("login-oidc").hidden = !oidc;
}

addEventListener("hashchange", enter);
addEventListener("muster:page", updateStream);
addEventListener("muster:unauthorized", () => {
  localStorage.removeItem(TOKEN_KEY);
  showLogin("The login has expired or was revoked. Log in again.");
});
// Another tab has logged in or out.
addEventListener("storage", ({ key }) => {
  if (key !== TOKEN_KEY && key !== null) return;
  if (localStorage.getItem(TOKEN_KEY)) void showApp();
  else showLogin("");
});
document.addEventListener("visibilitychange", () => isLoggedIn && updateStream());
document.addEventListener("click", ({ target }) => {
  const button = target instanceof Element ? target.closest("button") : null;
  if (button?.dataset.form) void actions.open(button.dataset.form);
  else if (button?.hasAttribute("data-copy")) void copy(button);
});
document.addEventListener("keydown", (event) => {
  const isTyping = event.target instanceof Element && event.target.closest("input, textarea, select, dialog");
  if (event.key !== "/" || event.ctrlKey || event.metaKey || isTyping || !isLoggedIn) return;
  event.preventDefault();
  goto.open();
});
byId("goto-open").addEventListener("click", goto.open);
byId("logout").addEventListener("click", logOut);
byId("login-oidc").addEventListener("click", () => sessionStorage.setItem(RETURN_KEY, location.hash || "#/"));

void loadOptions();
void enter();
