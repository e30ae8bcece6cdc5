// Modal dialogs, and the way to a change: unlock, then confirm.
import { html, useId, useLayoutEffect, useRef, useState } from "../core/html.js";
import { useAction } from "../core/live.js";
import { isUnlocked, UNLOCK_MINUTES, unlock, useSession } from "../core/session.js";
import { Button, Form } from "./controls.js";
import { Notice } from "./states.js";
import { Sentence } from "./text.js";

/** A ref for a `dialog` that is open while it is rendered. The browser keeps the focus inside, and then returns it. */
export function useModal() {
  const element = useRef();
  useLayoutEffect(() => {
    const dialog = element.current;
    dialog.showModal();
    return () => dialog.close();
  }, []);
  return element;
}

/** While it is `busy` it cannot be closed, so that nobody takes a change that is under way for cancelled. */
export function Dialog({ title, busy = false, onClose, children }) {
  const element = useModal();
  const id = useId();
  // The event "close" also follows its removal, when another dialog may be open already.
  const closed = () => element.current?.isConnected && onClose();
  // For browsers that do not know `closedby`.
  const cancel = (event) => busy && event.preventDefault();
  // The key that has opened it may still be down.
  const ignoreHeldEnter = (event) => event.key === "Enter" && event.repeat && event.preventDefault();
  return html`<dialog ref=${element} aria-labelledby=${id} closedby=${busy ? "none" : "closerequest"}
    onCancel=${cancel} onKeyDown=${ignoreHeldEnter} onClose=${closed}>
    <h2 id=${id}>${title}</h2>
    ${children}
    <div class="dialog-close"><${Button} kind="quiet" icon="close" label="Close" disabled=${busy} onClick=${onClose} /></div>
  </dialog>`;
}

function ChangeFailure({ error, isInDoubt }) {
  const title = isInDoubt ? "The change may or may not have been made" : "Nothing was changed";
  return html`<${Notice} tone="bad" title=${title}><${Sentence} value=${error.message} /><//>`;
}

/**
 * Asks before a change; the children explain it, or are the fields of a form. `onConfirm` makes it. The dialog closes
 * when that has succeeded, and else shows the error. If the console has locked itself meanwhile, the input stays.
 */
export function Confirm({ title, action, kind = "primary", disabled, onConfirm, onClose, children }) {
  const session = useSession();
  const { run, isBusy, error } = useAction(onConfirm);
  // A refusal says nothing about an earlier attempt whose answer was lost, and may even be caused by it.
  const isInDoubt = useRef(false);
  // An error that is not the API's may have come after the change.
  if (error && error.isOutcomeUnknown !== false) isInDoubt.current = true;
  const submit = async () => !disabled && (await run()) && onClose();
  // A double click on the dialog before this one is no confirmation.
  const ignoreRepeat = (event) => event.detail > 1 && event.preventDefault();
  return html`<${Dialog} title=${title} busy=${isBusy} onClose=${onClose}>
    <${Form} onSubmit=${submit}>
      ${children}
      ${error && html`<${ChangeFailure} error=${error} isInDoubt=${isInDoubt.current} />`}
      <div class="dialog-buttons">
        ${!session.isUnlocked && html`<${Button} icon="unlock" onClick=${unlock}>Unlock again<//>`}
        <${Button} disabled=${isBusy} onClick=${onClose}>Cancel<//>
        <${Button} type="submit" kind=${kind} busy=${isBusy} disabled=${disabled || !session.isUnlocked}
          onClick=${ignoreRepeat}>${action}<//>
      </div>
    <//>
  <//>`;
}

export function UnlockDialog({ onUnlocked, onClose }) {
  const confirm = () => {
    unlock();
    onClose();
    onUnlocked?.();
  };
  return html`<${Dialog} title="Unlock changes?" onClose=${onClose}>
    <div class="stack">
      <p>
        ${`For ${UNLOCK_MINUTES} minutes, this tab can change keys, groups and the settings of devices, and steer rollouts, `}
        as far as your permissions allow. Then it is read-only again.
      </p>
      <div class="dialog-buttons">
        <${Button} onClick=${onClose}>Cancel<//>
        <${Button} kind="primary" icon="unlock" onClick=${confirm}>Unlock for ${UNLOCK_MINUTES} minutes<//>
      </div>
    </div>
  <//>`;
}

/** A Button that leads to a change. While the console is read-only it shows a lock, and first offers to unlock. */
export function ChangeButton({ icon, onClick, ...rest }) {
  const session = useSession();
  const [isAsking, setAsking] = useState(false);
  const click = () => (isUnlocked() ? onClick() : setAsking(true));
  return html`
    <${Button} icon=${session.isUnlocked ? icon : "lock"} onClick=${click} ...${rest} />
    ${isAsking && html`<${UnlockDialog} onUnlocked=${onClick} onClose=${() => setAsking(false)} />`}
  `;
}
