// Sends the requests of the page to a gateway. If it fails, the page continues with another one.

import { el } from "./dom.js";
import { sentence } from "./format.js";
import { secret } from "./route.js";

const REPLY_MS = 20_000; // read timeout; listing a large store's activity takes many reads
const WRITE_MS = 15_000;
const HEAD_START_MS = 1000; // of each gateway over the next one, when any of them would do
const UNKNOWN = "so the change may or may not have been made";
// Who has failed to reply. The page says nothing about the cluster that no node has told it.
const SERVER = secret ? "the dashboard" : "the gateway";
const NO_CLUSTER = `${SERVER} cannot reach the cluster`;
const TOO_LATE = `${SERVER} did not reply in time`;
const NO_SERVER = secret
  ? "the dashboard has stopped, or the connection to it is lost"
  : "no gateway can be reached";
const RESTART = "run `metastore dashboard` again, and open the URL that it prints";
const UNAVAILABLE = 503; // the HTTP status if the gateway cannot reach its node
const INVALID_ARGUMENT = 3;
const NOT_FOUND = 5;
const PERMISSION_DENIED = 7;
const OUT_OF_RANGE = 11;
const UNAUTHENTICATED = 16;
const NO_REPLY = 14; // gRPC's UNAVAILABLE
const NO_USER = "etcdserver: user name is empty";
const NEEDS_LEADER = "a node replies, but it needs a leader to check your permissions";
const NO_PASSWORDS = "etcdserver: authentication is not enabled";
const TOKEN_ADVICE = 'enter the whole URL that "metastore token create NAME" printed';

/** A gateway has refused a request. `code` is the gRPC status code. */
export class Refused extends Error {
  constructor(code, message) {
    super(message);
    this.code = code;
  }

  get isTemporary() {
    return this.code === NO_REPLY;
  }

  get isDenied() {
    return this.code === PERMISSION_DENIED;
  }

  /** The same request would be refused again. */
  get isFinal() {
    return this.isDenied || this.code === NOT_FOUND;
  }

  /** The revision has been compacted, or does not exist yet. */
  get isOutOfRange() {
    return this.code === OUT_OF_RANGE;
  }

  /** The token, the login or the secret in the address is missing or no longer valid. */
  get isUnauthenticated() {
    return this.code === UNAUTHENTICATED || this.message === NO_USER;
  }
}

/** Returns the message of an error as a sentence. */
export const reasonOf = (error) =>
  sentence(error.message.replace(/^(metastore|etcdserver): (mvcc: )?/, ""));

/** No gateway responds, or `metastore dashboard` does not. */
export class Unreachable extends Error {
  /** `others` are the gateways that have not served this page. */
  constructor(message, others) {
    super(message);
    this.others = others;
  }
}

/** Returns links to the pages of the other gateways, if none could be reached. They refuse a page
 * from a member that was removed, and a browser does not let the page tell that from an outage. */
export function otherPagesOf(error) {
  const links = (error?.others ?? []).map((url, index) => [
    index ? " or " : " You can also try the dashboard at ",
    el("a", { href: `${url}/dashboard/${location.hash}` }, new URL(url).host),
  ]);
  return links.length ? [links, "."] : [];
}

/** Returns why a read has failed that may succeed later, and what happens next. */
export function outageOf(error) {
  if (error instanceof Refused)
    return sentence(`${error.message.endsWith(NEEDS_LEADER) ? NEEDS_LEADER : NO_CLUSTER}; retrying`);
  return sentence(`${error.message}; ${secret && error.message === NO_SERVER ? RESTART : "retrying"}`);
}

/** The requests of one user. Another user needs another page, so that no view can show what it has
 * kept from the first one. */
export class Gateways {
  // The secret of `metastore dashboard` stays in the address, and a session only in this object.
  #token = secret;
  #urls = [location.origin];
  #owner = null;

  constructor() {
    this.learn(document.querySelector("meta[name=gateways]").content.match(/\S+/g) ?? []);
  }

  /** Whose data the page holds: null before the first reply, and then {user, hasToken}. `user` is ""
   * unless it has signed in with a password. */
  get owner() {
    return this.#owner;
  }

  /** Returns a gateway that responds now, preferably the one in use, or null. The request names no
   * origin, so it also finds a gateway that refuses this page. */
  respondingOrNull() {
    const probe = async (url, index) => {
      await new Promise((resolve) => setTimeout(resolve, index * HEAD_START_MS));
      const options = { mode: "no-cors", cache: "no-store", signal: AbortSignal.timeout(REPLY_MS) };
      const { status } = await fetch(`${url}/version`, options);
      if (status >= 500) throw new Error("only a proxy responds");
      return url;
    };
    return Promise.any(this.#urls.map(probe)).catch(() => null);
  }

  /** Adds the gateways of a member list. Behind a tunnel or a proxy, a loopback URL leads to the
   * browser's machine instead of the gateway's, where another program could receive the login. */
  learn(urls) {
    const isDirect = isLoopback(location.origin) && urls.some((url) => isSame(url, location.origin));
    for (const url of urls.filter((one) => isDirect || !isLoopback(one)))
      if (!this.#urls.some((known) => isSame(known, url))) this.#urls.push(url);
  }

  /** Throws an error that says what is wrong with the user, the password or the token. */
  async signIn(name, password) {
    if (!name && !password) throw new Error("enter a token, or a user and a password");
    const { token } = await this.#send("/v3/auth/authenticate", { name, password }).catch((error) => {
      throw error instanceof Refused ? new Error(loginProblemOf(error, name)) : error;
    });
    // A gateway returns a token of the cluster unchanged.
    const hasToken = token === password.trim();
    if (this.#owner?.user && name !== this.#owner.user)
      throw new Error("sign out first, to sign in as another user");
    [this.#token, this.#owner] = [token, { user: hasToken ? "" : name, hasToken }];
  }

  signOut() {
    this.#token = "";
  }

  /** Sends a request only once, because it may have been applied although its reply was lost. */
  async write(path, body) {
    try {
      return await this.ask(path, body, { timeoutMs: WRITE_MS, isWrite: true });
    } catch (error) {
      if (error instanceof Refused && !error.isTemporary) throw error;
      const cause = error instanceof Refused ? "the cluster did not respond" : error.message;
      throw new Error(`${cause}, ${UNKNOWN}`);
    }
  }

  /** Returns the reply to one request. Throws Refused or Unreachable. */
  async ask(path, body = {}, options = {}) {
    const reply = await this.#send(path, body, options);
    this.#owner ??= { user: "", hasToken: false };
    return reply;
  }

  async #send(path, body, { timeoutMs = REPLY_MS, isWrite = false } = {}) {
    let [refusal, silence] = [null, NO_SERVER];
    for (let tries = isWrite ? 1 : this.#urls.length; tries > 0; tries--) {
      const url = this.#urls[0];
      let response, reply;
      try {
        response = await this.#post(url, path, body, AbortSignal.timeout(timeoutMs));
        reply = await response.json();
        if (response.status === UNAVAILABLE) {
          refusal = new Refused(reply.code, reply.message);
          throw refusal;
        }
      } catch (error) {
        if (error.name === "TimeoutError") silence = TOO_LATE;
        // Another request may have moved this gateway to the end already.
        if (this.#urls[0] === url) this.#urls.push(this.#urls.shift());
        continue;
      }
      if (!response.ok) throw new Refused(reply.code, reply.message);
      return reply;
    }
    const others = this.#urls.filter((url) => url !== location.origin);
    throw refusal ?? new Unreachable(silence, others.sort());
  }

  #post(url, path, body, signal) {
    const headers = { "Content-Type": "application/json" };
    if (this.#token) headers.Authorization = this.#token;
    const options = { method: "POST", headers, body: JSON.stringify(body), signal };
    return fetch(url + path, { ...options, cache: "no-store", credentials: "same-origin" });
  }
}

/** The gateway answers in etcd's words, which know nothing of tokens. It tries whatever does not
 * have the form of a token as a password. */
function loginProblemOf({ code, message }, name) {
  if (message === NO_PASSWORDS) {
    const problem = name ? "this cluster has no passwords" : "this is not a complete token";
    return `${problem}; ${TOKEN_ADVICE}. The cluster's secret does not work here`;
  }
  if (code === INVALID_ARGUMENT && !name)
    return `this token is wrong or was revoked; ${TOKEN_ADVICE}. A password also needs its user`;
  return message;
}

const isLoopback = (url) => /^(localhost|127(\.\d+){3}|\[::1\])$/.test(new URL(url).hostname);

function isSame(one, other) {
  const [a, b] = [new URL(one), new URL(other)];
  const name = (url) =>
    /^(localhost|127\.0\.0\.1|\[::1\])$/.test(url.hostname) ? "" : url.hostname;
  return a.protocol === b.protocol && a.port === b.port && name(a) === name(b);
}
