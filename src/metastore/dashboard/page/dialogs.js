// The dialogs: the login, and the confirmation of a change.

import { hold, holdActions } from "./clicks.js";
import { $, facts, setText, update } from "./dom.js";
import { otherPagesOf, reasonOf } from "./gateway.js";
import { clearOutcome, reportChange } from "./outcome.js";

/** Shows a dialog until `perform` has succeeded. If `isOptional`, the user can also close it, but
 * not while `perform` runs, because that would look as if it had been cancelled. */
function ask(name, perform, { isOptional }) {
  const [dialog, yes] = [$(name), $(`${name}-yes`)];
  let state;
  const enter = (next, error = null) => {
    state = next; // "asking", "pending", "refused" if another attempt would fail too, or "done"
    for (const button of dialog.querySelectorAll("button")) button.disabled = state === "pending";
    yes.disabled = state !== "asking";
    update($(`${name}-error`), error && reasonOf(error), otherPagesOf(error));
  };
  const mayClose = () => state === "done" || (isOptional && state !== "pending");
  dialog.oncancel = (event) => mayClose() || event.preventDefault();
  // A browser lets the second Escape close a dialog, whatever the page says.
  dialog.onclose = () => dialog.open || (mayClose() ? holdActions() : dialog.showModal());
  $(`${name}-form`).onsubmit = async (event) => {
    event.preventDefault();
    enter("pending");
    try {
      await perform();
      enter("done");
      dialog.close();
    } catch (error) {
      enter(isOptional && error.isFinal ? "refused" : "asking", error);
      dialog.querySelector("[type=password], button").focus();
    }
  };
  enter("asking");
  dialog.showModal();
}

/** Asks before a change. `perform()` makes it, and returns a sentence that says what has changed.
 * `facts` identify its subject. `action` and `refusal` are the labels of the two buttons. */
export function confirmed({ title, text, facts: values = {}, action, refusal = "Cancel", perform }) {
  update($("confirm-facts"), facts(values));
  setText($("confirm-no"), refusal);
  setText($("confirm-title"), title);
  setText($("confirm-text"), text);
  setText($("confirm-yes"), action);
  clearOutcome();
  hold($("confirm-yes"));
  ask("confirm", async () => reportChange(await perform()), { isOptional: true });
}

/** Closes the question, even if its change is pending, because it would cover the login. */
export function dismissQuestion() {
  $("confirm").onclose = null;
  $("confirm").close();
}

/** `cause` says why an earlier login has ended. With `user`, only that user can sign in, and others
 * must sign out first. `signIn(user, password)` throws an error if they are wrong. */
export function askUser({ cause = "", user = "" }, signIn) {
  Object.assign($("user"), { value: user, readOnly: user !== "" });
  $("login-help").hidden = user !== "";
  $("login-other").hidden = user === "";
  const perform = () => {
    const password = $("password").value;
    $("password").value = "";
    return signIn($("user").value, password);
  };
  ask("login", perform, { isOptional: false });
  setText($("login-error"), cause);
  if (user) $("password").focus();
}

$("confirm-no").addEventListener("click", () => $("confirm").close());
