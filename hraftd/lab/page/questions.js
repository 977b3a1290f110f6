/**
 * The tour: a question before each experiment, and an answer from what the nodes report.
 *
 * Each question has these functions:
 *
 * - `pickTarget` returns the node that the question is about, or nothing to skip it. The default is the leader.
 * - `ask` returns the question, and `choices` its possible answers. The default is yes or no.
 * - `run` starts the experiment.
 * - `judge` returns the answer and its explanation, or nothing while they are unknown.
 * - `cleanUp` undoes the experiment when the user moves on, unless a later question builds on it.
 */
import { h, say } from "./dom.js";
import { PROCESS, WIRE } from "./states.js";
import { duration, list } from "./words.js";

const memberIds = ({ members }) => members.map((member) => member.id);
const peersOf = (status, id) => memberIds(status).filter((peer) => peer !== id);
const findMember = (status, id) => status.members.find((member) => member.id === id);
const isRunning = (member) => member.state === PROCESS.running;
const anyFollower = ({ members }) => members.find((member) => isRunning(member) && member.role === "follower")?.id;
/** The leader, if the cluster is large enough to survive its failure. */
const replaceableLeader = ({ leader, members }) => members.length > 2 && leader;
const hasSteppedDown = (tour) => tour.nodesThatBecame("follower").includes(tour.target);
/** Repeat the question after an election, because the new leader may not have the write that it is about. */
const repeatIfLeaderChanged = (tour) => (tour.nodesThatBecame("leader").length ? tour.next(tour.step) : null);
/** Whether there is a leader, and all nodes are running in its term with the same, fully committed log. */
const hasConverged = ({ leader, term, members }) => leader && members.every((member) =>
  isRunning(member) && member.term === term && member.last === members[0].last && member.commit === member.last);

/** Heal all processes, wires and disks, whatever the user or a skipped question has left behind. */
const repair = ({ actions }, status) => Promise.all(status.members.flatMap((member) => [
  actions.wires(member.id, peersOf(status, member.id), WIRE.healthy),
  actions.disk(member.id, "healthy"),
  !isRunning(member) && actions.process(member.id, PROCESS.running),
]));

/** Return the winner of an election, and what decided it. `explain` receives the winner, and gives the rule. */
const judgeElection = (explain) => (tour, { members }) => {
  const roleChanges = tour.events("role");
  const victory = roleChanges.find((event) => event.role === "leader" && event.node !== tour.target);
  const [firstToTimeOut] = tour.nodesThatBecame("pre-candidate");
  if (!victory) {
    const hasMajority = members.filter(isRunning).length > members.length / 2;
    return firstToTimeOut && !hasMajority && ["nobody", "The running nodes are not a majority."];
  }
  const { node, term } = victory;
  const splitVote = roleChanges.find((event) => event.role === "candidate" && event.term < term);
  const remark = splitVote ? ` Term ${splitVote.term} had no leader.` : "";
  const refusal = tour.messages("voted").find((vote) => vote.why && vote.to !== node && vote.term < term);
  const example = refusal ? ` ${refusal.from} refused to vote for ${refusal.to}: “${refusal.why}”.` : "";
  return [node, `${explain(tour, node, firstToTimeOut)}${example}${remark}`];
};

function explainTimers(_, winner, firstToTimeOut) {
  const luck = firstToTimeOut === winner ? "Its timer ran out first" : "It did not time out first, but got a majority";
  return `${luck}. Election timeouts are random, so any up-to-date follower can win.`;
}

function explainRestriction({ laggingNode }, winner) {
  const rule = "A node votes only for a candidate whose log is at least as up to date as its own";
  return winner === laggingNode
    ? `${rule}, and no other running node had x=new either.`
    : `${rule}, so ${laggingNode} cannot win without x=new.`;
}

/** Build a question about whether a write waits for followers behind slow wires. */
const slowWireQuestion = (chooseFollowers, ask) => ({
  ask: (tour, status) => ask(tour.target, ...chooseFollowers(status)),
  async run(tour, status) {
    tour.slowFollowers = chooseFollowers(status);
    await tour.cleaningUp;
    await tour.actions.wires(tour.target, tour.slowFollowers, WIRE.slow);
    tour.actions.write("far");
  },
  judge(tour) {
    const answer = (savedBy) => (tour.slowFollowers.some((id) => savedBy.has(id)) ? "yes" : "no");
    const result = tour.judgeWrite(answer);
    if (!result) return repeatIfLeaderChanged(tour);
    const [waited, timing] = result;
    const reason = waited === "yes" ? "Its majority needed a slow link." : "The fastest majority is enough.";
    return [waited, `${reason} ${timing}`];
  },
  cleanUp: (tour) => tour.actions.wires(tour.target, tour.slowFollowers, WIRE.healthy),
});

const questions = [
  {
    pickTarget: ({ leader }) => leader,
    ask: () => "How many disks must have a write before the leader commits it?",
    choices: ({ members }) => members.map((_, index) => String(index + 1)),
    run: (tour) => tour.actions.write("1"),
    judge(tour, { members }) {
      const majority = String(Math.floor(members.length / 2) + 1);
      const explanation = `That is a majority of ${members.length}. `;
      return tour.judgeWrite(() => majority, explanation) ?? repeatIfLeaderChanged(tour);
    },
  },
  {
    ask: (tour) => `Kill ${tour.target}, the leader. Who will be elected?`,
    choices: (status) => [...peersOf(status, status.leader), "nobody"],
    run: (tour) => tour.actions.process(tour.target, PROCESS.stopped),
    judge: judgeElection(explainTimers),
  },
  {
    pickTarget: ({ members }) => members.find((member) => member.state === PROCESS.stopped)?.id,
    ask: (tour) => `Start ${tour.target} again. Who will be the leader?`,
    choices: memberIds,
    run: (tour) => tour.actions.process(tour.target, PROCESS.running),
    judge: (tour, status) => hasConverged(status) && [status.leader, status.leader === tour.target
      ? `${tour.target} started as a follower, but then won the election for term ${status.term}.`
      : `${tour.target} learned of term ${status.term}, and became a follower. All logs are the same again.`],
  },
  {
    pickTarget: anyFollower,
    ask: (tour) => `Cut off ${tour.target}, a follower. Who is the leader after its timer runs out?`,
    choices: (status) => [...memberIds(status), "nobody"],
    run(tour, status) {
      tour.laggingNode = tour.target;
      tour.actions.wires(tour.target, peersOf(status, tour.target), WIRE.cut);
    },
    judge: (tour, { leader }) => tour.nodesThatBecame("pre-candidate").includes(tour.target)
      && [leader ?? "nobody", `${tour.target} gets no responses to its pre-vote, so it does not start a new term.`],
  },
  {
    pickTarget: (status, { laggingNode }) => laggingNode && laggingNode !== status.leader && replaceableLeader(status),
    ask: (tour) => `Write x=new, kill ${tour.target}, the leader, and reconnect ${tour.laggingNode}.
      Who will be elected?`,
    choices: (status) => [...peersOf(status, status.leader), "nobody"],
    async run(tour, status) {
      await tour.actions.write("new");
      await tour.actions.process(tour.target, PROCESS.stopped);
      tour.actions.wires(tour.laggingNode, peersOf(status, tour.laggingNode), WIRE.healthy);
    },
    judge: judgeElection(explainRestriction),
  },
  {
    ask: (tour) => `Repair everything, then cut off ${tour.target}, the leader, and write x=lost there.
      Will the write be committed?`,
    async run(tour, status) {
      await repair(tour, status);
      await tour.actions.wires(tour.target, peersOf(status, tour.target), WIRE.cut);
      tour.actions.write("lost", tour.target);
    },
    judge(tour) {
      tour.lostWrite = tour.events("asked").find((event) => event.entry === "x=lost");
      return tour.judgeWrite(() => "yes")
        ?? (hasSteppedDown(tour) && ["no", `A commit needs a majority. ${tour.target} had none, and stepped down.`]);
    },
  },
  {
    pickTarget(status, { lostWrite }) {
      if (!lostWrite || lostWrite.node === status.leader) return null;
      return findMember(status, lostWrite.node).last >= lostWrite.index && lostWrite.node;
    },
    ask: (tour) => `Repair the links. Only ${tour.target} has the entry x=lost. What happens to it?`,
    choices: () => ["all get it", "it is replaced"],
    run: (tour, status) => tour.actions.wires(tour.target, peersOf(status, tour.target), WIRE.healthy),
    judge(tour, status) {
      const { last, tail } = findMember(status, tour.target);
      const firstInTail = last - tail.length + 1;
      const hasSurvived = tail[tour.lostWrite.index - firstInTail] === tour.lostWrite.term;
      return hasConverged(status) && (hasSurvived
        ? ["all get it", `${tour.target} was elected again, with this entry in its log.`]
        : ["it is replaced", "The leader's log wins. An entry that was never committed can be overwritten."]);
    },
  },
  {
    pickTarget: (status) => status.pauses && replaceableLeader(status),
    ask: (tour) => `Pause ${tour.target}, the leader, until there is a new one. Who is the leader when it resumes?`,
    choices: ({ leader }) => [leader, "the new leader", "both, in the same term"],
    run: (tour, status) => repair(tour, status).then(() => tour.actions.process(tour.target, PROCESS.paused)),
    judge(tour, status) {
      const { leader, term } = status;
      const isPaused = findMember(status, tour.target).state === PROCESS.paused;
      if (leader && isPaused && !tour.hasResumed) {
        tour.hasResumed = true;
        tour.actions.process(tour.target, PROCESS.running);
      }
      if (!tour.hasResumed || !hasConverged(status)) return null;
      const answer = leader === tour.target ? leader : "the new leader";
      return [answer, `A pause looks just like a crash. ${tour.target} has learned that ${leader} leads term ${term}.`];
    },
  },
  slowWireQuestion((status) => [anyFollower(status)], (leader, follower) =>
    `Slow down the link between ${leader} and ${follower}, and write. Does the write wait for ${follower}?`),
  slowWireQuestion((status) => peersOf(status, status.leader), (leader) =>
    `Slow down all links to ${leader}, the leader, and write. Does the write wait now?`),
  {
    ask: (tour) => `Kill all nodes but ${tour.target}, the leader. Does it remain the leader?`,
    run(tour, status) {
      for (const id of peersOf(status, tour.target)) tour.actions.process(id, PROCESS.stopped);
    },
    judge: (tour) => hasSteppedDown(tour)
      && ["no", "Without a majority nothing can be committed. Click the others to start them again."],
  },
];

/** Return the text that compares the user's guess with the answer. */
export function verdict(guess, answer, explanation) {
  const outcome = guess === answer ? `Right: ${answer}` : `You said: ${guess}. The answer: ${answer}`;
  return `${outcome}. ${explanation}`;
}

/** Asks the questions in turn, and runs their experiments. */
export class Tour {
  /** The index of the current question. */
  step = 0;

  constructor(container, history, actions) {
    Object.assign(this, { history, actions });
    [this.text, this.buttons] = container.children;
  }

  /** Return the events of one kind, from the start of the experiment to the time that the page shows. */
  events(kind) {
    return this.history.events.filter((event) =>
      event.kind === kind && event.at >= this.startedAt && event.at <= this.now);
  }

  /** Return the messages of one kind that were sent and received during the experiment. */
  messages(what) {
    return this.history.flights.filter((message) =>
      message.what === what && message.start >= this.startedAt && message.arrived && message.end <= this.now);
  }

  /** Return the nodes that have taken a role during the experiment. */
  nodesThatBecame(role) {
    return this.events("role").filter((event) => event.role === role).map((event) => event.node);
  }

  /**
   * Return the answer and its explanation once the experiment's write is committed, and null until then.
   *
   * `answer` receives the set of nodes that the leader knew to have saved the write when it committed it.
   */
  judgeWrite(answer, prefix = "") {
    const [write] = this.events("asked");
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

  /** Show the current question, or its answer once that is known. */
  draw(status, now) {
    this.now = now;
    const question = questions[this.step];
    // Until the user has guessed, the question follows the cluster's current state.
    const signature = `${this.step} ${status.leader} ${status.members.map((member) => member.state)}`;
    if (!question) {
      this.showEnd();
    } else if (!this.guess && this.signature !== signature) {
      this.signature = signature;
      this.showQuestion(question, status);
    } else if (this.startedAt) {
      const result = question.judge(this, status);
      if (result) this.showAnswer(...result);
    }
  }

  /** Ask a question, or skip it if it does not apply to this cluster. */
  showQuestion(question, status) {
    this.leader = status.leader;
    if (!status.leader) return this.show("The next question appears once a leader is elected.", []);
    const { pickTarget = replaceableLeader } = question;
    this.target = pickTarget(status, this);
    if (!this.target) return this.next();
    const choices = question.choices?.(status) ?? ["yes", "no"];
    const buttons = choices.map((choice) => [choice, () => this.startExperiment(choice)]);
    const text = `${this.step + 1} of ${questions.length}. ${question.ask(this, status)}`;
    return this.show(text, [...buttons, ["Skip", () => this.next()]]);
  }

  showAnswer(answer, explanation) {
    this.startedAt = null;
    const label = this.step + 1 < questions.length ? "Next question" : "Finish";
    this.show(verdict(this.guess, answer, explanation), [[label, () => this.next()]]);
  }

  showEnd() {
    if (this.signature === "end") return;
    this.signature = "end";
    const text = "That is the end of the tour. Now experiment freely: click a node or a link.";
    this.show(text, [["Start again", () => this.next(0)]]);
  }

  /** Record the user's guess, and run the current question's experiment. */
  startExperiment(guess) {
    const status = this.history.status(Infinity);
    // The page lags a little, and is about to ask the same question about the next leader.
    if (status.leader !== this.leader) return;
    Object.assign(this, { guess, startedAt: status.at, hasResumed: false });
    this.show(`You say ${guess}. Watch the nodes …`, [["Skip", () => this.next()]]);
    questions[this.step].run(this, status);
  }

  /** Go to the next question, or to the one with the given index. */
  next(step = this.step + 1) {
    if (this.guess) this.cleaningUp = questions[this.step].cleanUp?.(this);
    Object.assign(this, { step, startedAt: null, guess: null, signature: null });
  }

  /** Show a text, with a button for each pair of a label and a click handler. */
  show(text, choices) {
    const hadFocus = this.buttons.contains(document.activeElement);
    const buttons = choices.map(([label, onclick]) => h("button", { type: "button", onclick }, label));
    say(this.text, text);
    this.buttons.replaceChildren(...buttons);
    if (hadFocus) buttons[0]?.focus();
  }
}
