// The login with an API token. It also appears when a token expires or is revoked; the page waits behind it.
import { call } from "../core/api.js";
import { identity, refusal, token } from "../core/session.js";
import { Button, Card, Command, Field, Form, html, Message, Notice, Sentence, useAction, useState } from "../kit.js";
import { useModal } from "../parts/dialog.js";

async function logIn(secret) {
  if (!/^[!-~]+$/.test(secret)) throw new Error("This is not a token: a token is one word of ASCII characters.");
  const who = await call("Access/WhoAmI", {}, { secret });
  if (who.enabled && !who.user) throw new Error("The cluster does not know this token.");
  token.set(secret);
  // Another user must not see what waits behind the login.
  if (identity.value && identity.value.user !== who.user) location.reload();
  else refusal.set(null);
}

/** It is a modal dialog, because only that can cover a dialog of the page. */
export function Login({ error }) {
  const [entered, setEntered] = useState("");
  const login = useAction(() => logIn(entered.trim()));
  const dialog = useModal();
  const stayOpen = () => dialog.current?.isConnected && dialog.current.showModal();
  const problem = login.error && html`<${Message} value=${login.error.message} />`;
  return html`<dialog class="login" ref=${dialog} aria-label="Log in" closedby="none" onClose=${stayOpen}>
    <main class="stack">
      <div class="brand"><img src="console/icon.svg" alt="" /><h1>Log in to Holdfast</h1></div>
      ${token.value && html`<${Notice} tone="warn" title="Your login has ended"><${Sentence} value=${error.message} /><//>`}
      <${Card}>
        <${Form} onSubmit=${login.run}>
          <${Field} label="API token" type="password" value=${entered} onInput=${setEntered} error=${problem}
            hint="It is kept until you close this tab." />
          <${Button} type="submit" kind="primary" busy=${login.isBusy}>Log in<//>
          ${!token.value && identity.value && html`<${Button} onClick=${() => refusal.set(null)}>Continue without a token<//>`}
        <//>
      <//>
      <p class="muted">An administrator can create a token for you:</p>
      <${Command} words="token create USER" />
    </main>
  </dialog>`;
}
