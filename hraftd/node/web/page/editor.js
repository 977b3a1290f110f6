/** The dialog that shows one Edit at a time. Every change takes two clicks, and the second says what it will do. */
import { get, mark, say } from "./dom.js";
import { Edit } from "./edit.js";
import { failure, timeLeft, visible } from "./words.js";

/** For how many milliseconds after a click the buttons ignore another. Not every device counts double clicks. */
const DOUBLE_CLICK_TIME = 400;

const ACTIONS = {
  save: { label: "Save …", confirm: "Yes, save it", doing: "Saving", done: "saved" },
  erase: { label: "Delete …", confirm: "Yes, delete it", doing: "Deleting", done: "deleted" },
};

function question({ asked, key, index, isNew, ttl }) {
  if (asked === "erase") return `Delete ${visible(key)} on all nodes?`;
  if (index) return `Replace the value of ${visible(key)} on all nodes?`;
  if (isNew) return `Set ${visible(key)} on all nodes?`;
  return `Create ${visible(key)} again on all nodes${ttl ? `, to expire in ${timeLeft(ttl)}` : ""}?`;
}

function lifetime({ expires, index }) {
  if (!expires || !index) return "";
  const seconds = (expires - Date.now()) / 1000;
  return seconds > 0 ? `It expires in ${timeLeft(seconds)}. Saving does not change that.` : "Its TTL has run out.";
}

export class Editor {
  /** The edit that the dialog shows, or null if it is closed. */
  edit = null;

  /** `report` receives the outcome of each write that the dialog does not show. */
  constructor(source, report) {
    const dialog = get("editor");
    const form = dialog.querySelector("form");
    Object.assign(this, { source, report, dialog, form });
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
    for (const kind of ["paste", "drop"]) {
      form.value.addEventListener(kind, (event) => {
        this.pasted = (event.clipboardData ?? event.dataTransfer).getData("text/plain");
      });
    }
    form.addEventListener("input", (event) => this.type(event));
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
    this.edit = new Edit(this.source, pair);
    form.key.value = pair.key;
    form.value.value = this.edit.draft.text;
    // Only a new key's name is ever taken from the field, which cannot hold a line break.
    if (this.edit.isNew) this.edit.key = form.key.value;
    this.draw();
    this.dialog.showModal();
    (this.edit.isNew ? form.key : form.value).focus();
    form.value.scrollTop = 0;
  }

  close() {
    this.edit = null;
    this.form.reset();
    for (const text of this.dialog.querySelectorAll("h2, p, [name=theirs]")) say(text, "");
    this.dialog.close();
  }

  type({ target, inputType = "" }) {
    const { edit, form } = this;
    if (target === form.key) edit.key = target.value;
    else {
      const pasted = inputType.startsWith("insertFrom") ? this.pasted : "";
      edit.draft.change(target.value, target.selectionEnd, { pasted, isUndo: inputType === "historyUndo" });
    }
    Object.assign(edit, { asked: null, outcome: "" });
    this.draw();
  }

  /** Ask for confirmation, or carry out what has been confirmed. */
  choose(action) {
    const { edit } = this;
    if (edit.sending) return;
    if (!edit.key) edit.outcome = "A key cannot be empty.";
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
    return this.report(`${visible(edit.key)}: ${edit.outcome || `${done}.`}`);
  }

  draw() {
    const { edit, form, dialog } = this;
    if (!edit) return;
    const mayWrite = this.source.may("write", edit.key);
    const isReadOnly = !mayWrite && !edit.isNew;
    say(get("editor-title"), edit.isNew ? "New key" : visible(edit.key));
    form.key.parentElement.hidden = !edit.isNew;
    form.key.readOnly = form.value.readOnly = Boolean(edit.sending) || isReadOnly;
    form.theirs.parentElement.hidden = edit.theirs === null;
    say(form.theirs, edit.theirs ?? "");
    form.save.hidden = isReadOnly;
    form.erase.hidden = isReadOnly || !edit.index;
    for (const [action, { label, confirm }] of Object.entries(ACTIONS)) {
      say(form[action], edit.asked === action ? confirm : label);
      // A button that is really disabled would lose the focus.
      mark(form[action], "aria-disabled", Boolean(edit.sending || this.wasJustClicked));
    }
    say(form.close, edit.sending || isReadOnly ? "Close" : "Cancel");
    say(dialog.querySelector(".note"), `${isReadOnly ? "You may only read this key. " : ""}${lifetime(edit)}`);
    let words = edit.asked ? question(edit) : edit.outcome;
    if (edit.sending) words = `${ACTIONS[edit.sending].doing} … Closing this dialog does not stop that.`;
    say(dialog.querySelector(".outcome"), words);
  }
}
