/** The dialog that shows one Edit at a time. Every change takes two clicks, and the second says what it will do. */
import { Changes } from "./changes.js";
import { get, mark, say } from "./dom.js";
import { Edit } from "./edit.js";
import { RECORD } from "./etcd.js";
import { failure, timeLeft, visible } from "./words.js";

/** For how many milliseconds after a click the buttons ignore another. Not every device counts double clicks. */
const DOUBLE_CLICK_TIME = 400;

const ACTIONS = {
  save: { label: "Save …", confirm: "Yes, save it", doing: "Saving", done: "saved" },
  erase: { label: "Delete …", confirm: "Yes, delete it", doing: "Deleting", done: "deleted" },
};

/** What a special key is, and what deleting it means. None of them can be edited here. */
const KINDS = {
  lock: {
    what: "This is part of a lock or a semaphore, and belongs to a running program.",
    warning: " Its holder may go on working while another program takes the lock.",
  },
  presence: {
    what: "This key announces a running program, which renews it.",
    warning: " Others will take its program for stopped.",
  },
  etcd: { what: "This key belongs to etcd's API; change it with an etcd client." },
};

function question({ asked, key, index, isNew, ttl, kind }) {
  if (asked === "erase") return `Delete ${visible(key)} on all nodes?${KINDS[kind]?.warning ?? ""}`;
  if (asked === "discard") return "Press Escape again to discard your changes.";
  if (index) return `Replace the value of ${visible(key)} on all nodes?`;
  if (isNew) return `Set ${visible(key)} on all nodes?`;
  return `Create ${visible(key)} again on all nodes${ttl ? `, to expire in ${timeLeft(ttl)}` : ""}?`;
}

function lifetime({ expires, index, lease }, canSave) {
  const attached = lease ? `It has the lease ${BigInt(lease).toString(16).padStart(16, "0")}. ` : "";
  if (!expires || !index) return attached;
  const seconds = (expires - Date.now()) / 1000;
  if (seconds <= 0) return `${attached}Its TTL has run out.`;
  return `${attached}It expires in ${timeLeft(seconds)}.${canSave ? " Saving does not change that." : ""}`;
}

export class Editor {
  /** The edit that the dialog shows, or null if it is closed. */
  edit = null;

  /** `report` receives the outcome of each write that the dialog does not show, and the keys as written. */
  constructor(store, report) {
    const dialog = get("editor");
    const form = dialog.querySelector("form");
    Object.assign(this, { store, report, dialog, form });
    this.changes = new Changes(get("key-history"), store, (words, written) => this.undone(words, written));
    // Neither a double click nor a key that is held down confirms anything.
    form.addEventListener("click", (event) => {
      if (!ACTIONS[event.target.name]) return;
      event.preventDefault();
      if (event.detail > 1 || this.wasJustClicked) return;
      // A key press has no click count.
      if (event.detail) this.ignoreClicks();
      this.choose(event.target.name);
    });
    form.addEventListener("keydown", (event) => {
      if (event.repeat && event.key === "Enter" && event.target !== form.value) event.preventDefault();
    });
    form.close.addEventListener("click", () => this.close());
    dialog.addEventListener("close", () => dialog.open || this.close());
    dialog.addEventListener("keydown", (event) => event.key === "Escape" && this.confirmEscape(event));
    for (const kind of ["copy", "cut", "dragstart"]) form.value.addEventListener(kind, (event) => this.copy(event));
    for (const kind of ["paste", "drop"]) {
      form.addEventListener(kind, (event) => {
        this.pasted = (event.clipboardData ?? event.dataTransfer).getData("text/plain");
      });
    }
    form.addEventListener("input", (event) => this.type(event));
  }

  /** Keep a changed value when Escape is first pressed. */
  confirmEscape(event) {
    const { edit } = this;
    if (edit.sending || edit.isUntouched) return;
    if (edit.asked === "discard" && !event.repeat) return;
    event.preventDefault();
    edit.asked = "discard";
    this.draw();
  }

  /** Hand the selection over with its own line endings, which the textarea does not know. */
  copy(event) {
    const { selectionStart: start, selectionEnd: end, readOnly } = this.form.value;
    if (start === end) return;
    (event.clipboardData ?? event.dataTransfer).setData("text/plain", this.edit.draft.slice(start, end));
    if (event.type === "dragstart") return;
    event.preventDefault();
    // Unlike its successors, this command can be undone.
    if (event.type === "cut" && !readOnly) document.execCommand("delete");
  }

  ignoreClicks() {
    this.wasJustClicked = true;
    setTimeout(() => {
      this.wasJustClicked = false;
      this.draw();
    }, DOUBLE_CLICK_TIME);
  }

  open(pair) {
    const { form } = this;
    this.edit = new Edit(this.store, pair);
    form.key.value = pair.key;
    form.value.value = this.edit.draft.text;
    // Only a new key's name is ever taken from the field, which cannot hold a line break.
    if (this.edit.isNew) this.edit.key = form.key.value.toWellFormed();
    this.draw();
    this.dialog.showModal();
    (this.edit.isNew ? form.key : form.value).focus();
    form.value.scrollTop = 0;
    // A listing asks for the TTLs of only a few leases.
    if (pair.lease) this.edit.refreshDeadline().then(() => this.draw());
    this.showHistory();
  }

  /** Show or refresh the history of the open key, if it is kept. */
  showHistory() {
    const { edit } = this;
    const isKept = Boolean(edit) && !edit.isNew && !edit.kind && this.store.isKept(edit.key);
    get("key-history").hidden = !isKept;
    return this.changes.show(isKept ? { key: edit.key } : null);
  }

  /** Close the editor after an undo of its key, since its value is outdated, unless the user has typed another. */
  undone(words, written) {
    const { edit } = this;
    if (edit?.isUntouched && written.some(({ key }) => key === edit.key)) this.close();
    else if (edit) edit.outcome = words;
    this.draw();
    this.report(words, written);
  }

  close() {
    this.edit = null;
    this.form.reset();
    this.showHistory();
    for (const text of this.dialog.querySelectorAll("h2, p, [name=theirs]")) say(text, "");
    this.dialog.close();
  }

  type({ target, inputType = "" }) {
    const { edit, form } = this;
    const pasted = inputType.startsWith("insertFrom") ? this.pasted : "";
    Object.assign(edit, { asked: null, outcome: "" });
    if (target === form.key) {
      edit.key = target.value;
      if (/[\r\n]/.test(pasted)) edit.outcome = "The pasted line breaks are gone, since this field cannot hold them.";
    } else edit.draft.change(target.value, target.selectionEnd, { pasted, isUndo: inputType === "historyUndo" });
    this.draw();
  }

  /** Ask for confirmation, or carry out what has been confirmed. */
  choose(action) {
    const { edit } = this;
    if (edit.sending) return;
    if (!edit.key) edit.outcome = "A key cannot be empty.";
    else if (RECORD.test(edit.key)) edit.outcome = "This name is reserved for the data of etcd's API.";
    else if (edit.asked === action) this.send(edit, action);
    else edit.asked = action;
    this.draw();
  }

  /** Write an edit. By the time of the response, the dialog may show another. */
  async send(edit, action) {
    const { done } = ACTIONS[action];
    Object.assign(edit, { asked: null, sending: action });
    edit.outcome = await edit.write(action === "save" ? edit.draft.value : null).then(
      (reason) => (reason ? `Not ${done}: ${reason}.` : ""),
      (error) => failure(error, done));
    edit.sending = null;
    if (edit === this.edit && edit.outcome) return this.draw();
    if (edit === this.edit) this.close();
    const success = edit.written ? `${done}.` : `${done}, but it has changed again since.`;
    return this.report(`${visible(edit.key)}: ${edit.outcome || success}`, edit.written ? [edit.written] : []);
  }

  draw() {
    const { edit, form, dialog } = this;
    if (!edit) return;
    const mayWrite = edit.kind !== "etcd" && this.store.node.may("write", edit.key);
    const isReadOnly = (!mayWrite || Boolean(edit.kind)) && !edit.isNew;
    say(get("editor-title"), edit.isNew ? "New key" : visible(edit.key));
    form.key.parentElement.hidden = !edit.isNew;
    form.key.readOnly = form.value.readOnly = Boolean(edit.sending) || isReadOnly;
    form.theirs.parentElement.hidden = edit.theirs === null;
    say(form.theirs, edit.theirs ?? "");
    form.save.hidden = isReadOnly;
    form.erase.hidden = !mayWrite || !edit.index;
    for (const [action, { label, confirm }] of Object.entries(ACTIONS)) {
      say(form[action], edit.asked === action ? confirm : label);
      // A button that is really disabled would lose the focus.
      mark(form[action], "aria-disabled", Boolean(edit.sending || this.wasJustClicked));
    }
    say(form.close, edit.sending || isReadOnly ? "Close" : "Cancel");
    const what = KINDS[edit.kind]?.what ?? (isReadOnly ? "You may only read this key." : "");
    say(dialog.querySelector(".note"), `${what} ${lifetime(edit, !isReadOnly)}`.trim());
    let words = edit.asked ? question(edit) : edit.outcome;
    if (edit.sending) words = `${ACTIONS[edit.sending].doing} … Closing this dialog does not stop that.`;
    say(dialog.querySelector(".outcome"), words);
  }
}
