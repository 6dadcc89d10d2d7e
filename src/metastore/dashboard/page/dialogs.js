// The dialogs: the login, and the confirmation of a change.

import { $, setText } from "./dom.js";
import { reasonOf } from "./gateway.js";

/** Shows a dialog until `perform` has succeeded, or the user has closed the dialog. */
function ask(name, perform) {
  setText($(`${name}-error`), "");
  $(`${name}-form`).onsubmit = async (event) => {
    event.preventDefault();
    $(`${name}-yes`).disabled = true;
    try {
      await perform();
      $(name).close();
    } catch (error) {
      setText($(`${name}-error`), reasonOf(error));
    }
    $(`${name}-yes`).disabled = false;
  };
  $(name).showModal();
}

export function confirmed({ title, text, action, perform }) {
  setText($("confirm-title"), title);
  setText($("confirm-text"), text);
  setText($("confirm-yes"), action);
  ask("confirm", perform);
}

/** `signIn(user, password)` throws an error if they are wrong. */
export function askUser(signIn) {
  ask("login", async () => {
    const password = $("password").value;
    $("password").value = "";
    await signIn($("user").value, password);
  });
}

$("confirm-no").addEventListener("click", () => $("confirm").close());
$("login").addEventListener("cancel", (event) => event.preventDefault());
