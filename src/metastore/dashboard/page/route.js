// The address of each view, such as #/keys?prefix=config/&key=config/port. The browser does not send
// this part of an address, so keys never appear in the log of a proxy.

const secretInAddress = () => /^#?([\w-]*)/.exec(location.hash)[1];

/** The secret of `metastore dashboard`, which comes before the view, or "". */
export const secret = secretInAddress();

// A restarted command prints an address that differs only after the #, which loads no new page.
addEventListener("hashchange", () => {
  const given = secretInAddress();
  if (given && given !== secret) location.reload();
});

/** Why the previous page has signed out, or null if no page has. */
export const signedOutBy = new URLSearchParams(location.search).get("signed-out");
if (signedOutBy !== null) history.replaceState(null, "", location.pathname + location.hash);

/** Leaves only the view in the address, because its parameters name keys. */
export function forgetParameters() {
  history.replaceState(null, "", addressOf({ view: route().view }));
}

/** Replaces this page with a new one from `gateway`. The query makes the browser load a page, and not
 * just change the #. */
export function loadSignedOut(gateway, cause) {
  // The browser can keep this page for its Back button.
  addEventListener("pageshow", () => location.reload());
  const view = addressOf({ view: route().view });
  location.replace(`${gateway}/dashboard/?signed-out=${cause}${view}`);
}

const VIEWS = ["cluster", "jobs", "locks", "keys"];

/** Returns the present view and its parameters. */
export function route() {
  const [, view, query] = /^[^/]*\/?([^?]*)\??(.*)/.exec(location.hash);
  const parameters = Object.fromEntries(new URLSearchParams(query));
  return { prefix: "", ...parameters, view: VIEWS.includes(view) ? view : VIEWS[0] };
}

/** Returns the address of a view. Empty parameters are left out. */
export function addressOf({ view, ...parameters }) {
  const given = Object.entries(parameters).filter(([, value]) => value);
  const query = String(new URLSearchParams(given)).replaceAll("%2F", "/");
  return `#${secret}/${view}${query && "?"}${query}`;
}

/** Returns the address that shows a key in its folder. */
export const addressOfKey = (key) => addressOf({ view: "keys", prefix: folderOf(key), key });

export const folderOf = (key) => key.slice(0, key.lastIndexOf("/") + 1);

const TYPING_MS = 250;

/** Makes the text of an input the prefix of a view, without an entry in the browser's history for
 * each letter. */
export function followInput(input, view) {
  let timer = 0;
  const go = () =>
    route().view === view && location.replace(addressOf({ view, prefix: input.value }));
  input.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(go, TYPING_MS);
  });
}
