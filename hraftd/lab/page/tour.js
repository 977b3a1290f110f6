/**
 * The tour: asks the questions in turn, and runs their experiments.
 *
 * Its progress is part of the session, so all tabs show the same question, also after a reload. Every
 * experiment ends: with a verdict, with the reason why an action failed, or at its deadline.
 */
import { h, say } from "./dom.js";
import { obstacles, questions, repair, replaceableLeader } from "./questions.js";
import { PROCESS } from "./states.js";
import { duration, list } from "./words.js";

/** An experiment's deadline in milliseconds: time to start a process, and for several elections at full speed. */
const START_TIME = 15_000;
const ELECTION_TIME = 5000;
/** Under this name, a tab remembers across a reload which experiment it has started. */
const STARTED = "experiment";
const INTERRUPTED = "It was interrupted before all its steps were done.";

/** Return the text that compares the user's guess with the answer. */
export function verdict(guess, answer, explanation) {
  const outcome = guess === answer ? `Right: ${answer}` : `You said: ${guess}. The answer: ${answer}`;
  return `${outcome}. ${explanation}`;
}

export class Tour {
  /**
   * The tour's whole state. `revision` counts its changes, and `step` is the index of the question. A guess adds
   * `guess`, `question`, `target`, `startedAt`, `times` and the question's own details. `ranAt` is added when all
   * actions are done, and `outcome` at the end, with the `answer`, or with `hasFailed` if there is none.
   */
  progress = { revision: 0, step: 0 };
  /** When this tab last started an experiment, unless it has been reloaded since. */
  ownStart = null;

  constructor(container, { history, session, actions }) {
    Object.assign(this, { history, session, actions });
    [this.text, this.buttons] = container.children;
  }

  /** Adopt the session's progress, unless this tab's own changes have yet to reach it. */
  take({ kind, progress }) {
    if (kind === "tour" && progress.revision >= this.progress.revision) this.progress = progress;
  }

  update(progress) {
    this.progress = { ...progress, revision: this.progress.revision + 1 };
    // The page already says so if `hraftd dev` does not respond.
    this.actions.tour(this.progress).catch(() => null);
  }

  /** Add to the progress of an experiment, unless it has ended. */
  record({ startedAt }, more) {
    if (this.progress.startedAt === startedAt && !this.progress.outcome) this.update({ ...this.progress, ...more });
  }

  get target() {
    return this.progress.target;
  }

  /** Write x without waiting for the response, since the nodes' reports show what becomes of it. */
  write(value, node) {
    this.record(this.progress, { wroteAt: this.session.now, entry: `x=${value}` });
    this.actions.write(value, node).catch(() => null);
  }

  /** Return the events of one kind, from the start of the experiment to the time that the page shows. */
  events(kind) {
    const isWanted = (event) => event.kind === kind && event.at >= this.progress.startedAt && event.at <= this.now;
    return [...this.history.events.filter(isWanted), ...this.history.writes.filter(isWanted)];
  }

  /** Return the messages of one kind that were sent and received during the experiment. */
  messages(what) {
    return this.history.sentBetween(this.progress.startedAt, this.now).filter((message) =>
      message.what === what && message.arrived && message.end <= this.now);
  }

  /** Return the nodes that have taken a role during the experiment. */
  nodesThatBecame(role) {
    return this.events("role").filter((event) => event.role === role).map((event) => event.node);
  }

  /** Return the event in which the target appended the experiment's write, and not another client's. */
  appended() {
    const { wroteAt, target, entry } = this.progress;
    return this.events("asked").find((event) => event.at >= wroteAt && event.node === target && event.entry === entry);
  }

  /**
   * Return the answer and its explanation once the experiment's write is committed, and null until then.
   *
   * `answer` receives the set of nodes that the leader knew to have saved the write when it committed it.
   */
  judgeWrite(answer, prefix = "") {
    const write = this.appended();
    if (!write) return null;
    const { node: leader, index } = write;
    const commit = this.events("commit").find((event) => event.node === leader && event.index >= index);
    if (!commit || commit.term !== write.term) return null;
    const ownSaves = this.events("saved").filter((save) =>
      save.node === leader && save.last >= index && save.at <= commit.at);
    // A successful response is labelled with the follower's last index, as in "has 7".
    const acknowledgements = this.messages("has").filter((response) =>
      response.to === leader && Number(response.words.split("has ")[1]) >= index && response.end <= commit.at);
    const savedBy = new Set([...ownSaves.map(({ node }) => node), ...acknowledgements.map(({ from }) => from)]);
    const timing = `It took ${duration(commit.at - write.at)}, and ${list(savedBy)} had it on disk by then.`;
    const remark = savedBy.has(leader) ? "" : " The leader did not wait for its own disk.";
    return [answer(savedBy), `${prefix}${timing}${remark}`];
  }

  /** Return the state of the cluster at a time, with its wires. */
  status(at) {
    return { ...this.history.status(at), wires: this.history.wires(at) };
  }

  /** Show the current question, or what has come of it. */
  draw(now) {
    this.now = now;
    const status = this.status(now);
    const { step, guess, outcome } = this.progress;
    if (step >= questions.length) {
      const text = "That is the end of the tour. Now experiment freely: click a node or a link.";
      this.show(text, { "Start again": () => this.next(0) });
    } else if (outcome) this.showOutcome();
    else if (guess) this.judge(status);
    else this.showQuestion(status);
  }

  /** Ask a question about the cluster's current state, or say what it is waiting for. */
  showQuestion(status) {
    const { step } = this.progress;
    const question = questions[step];
    const outside = status.members.find((member) => member.outside && member.state === PROCESS.running);
    if (outside) {
      return this.show(`${outside.id} runs in another terminal, where this page can neither follow its messages nor
        break it. To continue the tour, stop it there and start it here.`);
    }
    if (!status.leader) {
      const text = `The next question appears once a leader is elected. ${obstacles(status)}`;
      return this.show(text, obstacles(status) ? { "Repair everything": () => this.repair() } : {});
    }
    const { pickTarget = replaceableLeader, needs = "three or more nodes" } = question;
    const target = pickTarget(status, this);
    const number = `${step + 1} of ${questions.length}.`;
    if (!target) {
      const back = question.needsPrevious && { [`Repair, and repeat question ${step}`]: () => this.retry() };
      const reason = `${number} This question needs ${needs}. ${obstacles(status)}`;
      return this.show(reason, { ...back, Skip: () => this.next() });
    }
    const plan = { target, ...question.details?.(status, this) };
    const text = `${number} ${question.ask(plan, status)}`;
    const start = (guess) => () => this.startExperiment({ ...plan, step, guess, question: text }, status.leader);
    const choices = (question.choices?.(status) ?? ["yes", "no"]).map((choice) => [choice, start(choice)]);
    return this.show(text, { ...Object.fromEntries(choices), Skip: () => this.next() });
  }

  /** Record the user's guess, and run the current question's experiment. */
  async startExperiment(plan, leader) {
    const status = this.status(Infinity);
    // The page lags a little, and is about to ask the same question about the next leader.
    if (status.leader !== leader || this.progress.guess) return;
    this.update({ ...plan, startedAt: this.session.now, times: status.times });
    const experiment = this.progress;
    sessionStorage[STARTED] = this.ownStart = experiment.startedAt;
    this.draw(this.now);
    try {
      await this.cleaningUp;
      await questions[plan.step].run(this, status, experiment);
      this.record(experiment, { ranAt: this.session.now });
    } catch (error) {
      this.record(experiment, { outcome: `The experiment could not be run: ${error.message}.`, hasFailed: true });
    }
  }

  /** End the experiment if its answer is known, or if its time is up. */
  judge(status) {
    const { progress } = this;
    const { step, guess, startedAt, ranAt, times } = progress;
    this.show(`You say ${guess}. Watch the nodes …`, { Skip: () => this.next() });
    const result = this.now >= ranAt && questions[step].judge(this, status);
    const fail = (outcome) => this.record(progress, { outcome, hasFailed: true });
    if (result) {
      const [answer, explanation] = result;
      if (answer === null) return fail(`The experiment had no result. ${explanation}`);
      return this.record(progress, { answer, outcome: verdict(guess, answer, explanation) });
    }
    // No other tab carries out the remaining steps.
    const wasReloaded = Number(sessionStorage[STARTED]) === startedAt && this.ownStart !== startedAt;
    if (!ranAt && wasReloaded) return fail(`The experiment had no result. ${INTERRUPTED}`);
    if (times < status.times) return this.record(progress, { times: status.times });
    const limit = START_TIME + ELECTION_TIME * times;
    // Only a visible tab resumes a paused node, so the time counts again from then.
    if (this.now < (this.progress.resumedAt ?? startedAt) + limit) return null;
    return fail(`The experiment had no result after ${duration(limit)}. ${ranAt ? obstacles(status) : INTERRUPTED}`);
  }

  /** Repair the cluster, and ask again, beginning with the question that sets up this one. */
  async retry() {
    const { step } = this.progress;
    await this.repair();
    this.next(questions[step].needsPrevious ? step - 1 : step);
  }

  showOutcome() {
    const { step, outcome, hasFailed } = this.progress;
    const label = step + 1 < questions.length ? "Next question" : "Finish";
    const again = hasFailed && { "Repair, and ask again": () => this.retry() };
    this.show(outcome, { [label]: () => this.next(), ...again });
  }

  /** Show how far the tour of a saved session had come at a time, or else a default text. */
  replay(at, text) {
    const { progress } = this.history.events.findLast((event) => event.kind === "tour" && event.at <= at) ?? {};
    this.show(progress?.question ? `${progress.question} ${progress.outcome ?? ""}` : text);
  }

  /** Heal the cluster. Whatever cannot be healed remains among the obstacles that the page names. */
  repair() {
    return repair(this, this.status(Infinity)).catch(() => null);
  }

  /** Go to the next question, or to the one with the given index. */
  next(step = this.progress.step + 1) {
    if (this.progress.guess) this.cleaningUp = questions[this.progress.step].cleanUp?.(this).catch(() => null);
    this.update({ step });
  }

  /** Show a text, with a button for each label and click handler. Buttons are replaced only if they differ. */
  show(text, handlers = {}) {
    const labels = Object.keys(handlers);
    const signature = JSON.stringify([text, labels]);
    this.handlers = handlers;
    if (signature === this.signature) return;
    this.signature = signature;
    const hadFocus = this.buttons.contains(document.activeElement);
    // The second click of a double click would reach a button that the user has not seen yet.
    const buttons = labels.map((label) =>
      h("button", { type: "button", onclick: ({ detail }) => detail > 1 || this.handlers[label]() }, label));
    say(this.text, text);
    this.buttons.replaceChildren(...buttons);
    if (hadFocus) buttons[0]?.focus();
  }
}
