/**
 * The tour: a question before each experiment, and an answer from what the nodes report.
 *
 * `who` picks the node that a question is about, `act` starts the experiment, and `judge` returns the answer
 * and its explanation once they are known.
 */
import { h, say } from "./dom.js";
import { duration, list } from "./words.js";

const names = ({ members }) => members.map((one) => one.id);
const others = (status, id) => names(status).filter((one) => one !== id);
const find = (status, id) => status.members.find((one) => one.id === id);
const follower = ({ members }) => members.find((one) => one.state === "up" && one.role === "follower")?.id;
const leaderOfMany = ({ leader, members }) => members.length > 2 && leader;
const hasLeft = (tour) => tour.roles("follower").includes(tour.victim);
// A new leader may not have the write that a question is about.
const askAgain = (tour) => (tour.roles("leader").length ? tour.next(tour.step) : null);
const isEven = ({ leader, term, members }) => leader && members.every((one) =>
  one.state === "up" && one.term === term && one.last === members[0].last && one.commit === one.last);

/** Heal all processes, wires and disks, whatever the user or a skipped question has left behind. */
const repair = ({ act }, status) => Promise.all(status.members.flatMap(({ id, state }) =>
  [act.wires(id, others(status, id), "whole"), act.disk(id, "healthy"), state !== "up" && act.process(id, "up")]));

/** Return the winner of an election, and what decided it. */
function elected(tour, { members }) {
  const won = tour.since("role").find((one) => one.role === "leader" && one.node !== tour.victim);
  const [first] = tour.roles("pre-candidate");
  const running = members.filter((one) => one.state === "up").length;
  if (!won) return first && running <= members.length / 2 && ["nobody", "The running nodes are not a majority."];
  const { node, term } = won;
  const split = tour.since("role").find((one) => one.role === "candidate" && one.term < term);
  const before = split ? ` Term ${split.term} had no leader.` : "";
  const no = tour.answers("voted").find((one) => one.why && one.to !== node && one.term < term);
  if (no) return [node, `${no.from} refused to vote for ${no.to}: “${no.why}”.${before}`];
  const isFirst = first === node && !tour.behind;
  return [node, `${isFirst ? "Its timer ran out first, and a" : "A"} majority voted for it.${before}`];
}

/** A question about whether a write waits for followers behind slow wires. */
const far = (choose, ask) => ({
  ask: (tour, status) => ask(tour.victim, ...choose(status)),
  async act(tour, status) {
    tour.far = choose(status);
    await tour.act.wires(tour.victim, tour.far, "slow");
    tour.act.write("far");
  },
  judge: (tour) => tour.written((by) => (tour.far.some((id) => by.has(id)) ? "yes" : "no")) ?? askAgain(tour),
});

const questions = [
  {
    who: ({ leader }) => leader,
    ask: () => "How many disks must have a write before the leader commits it?",
    choices: ({ members }) => members.map((_, place) => String(place + 1)),
    act: (tour) => tour.act.write("1"),
    judge: (tour, { members: { length: all } }) =>
      tour.written(() => String(Math.floor(all / 2) + 1), `That is a majority of ${all}. `) ?? askAgain(tour),
  },
  {
    ask: (tour) => `Kill ${tour.victim}, the leader. Who will be elected?`,
    choices: (status) => [...others(status, status.leader), "nobody"],
    act: (tour) => tour.act.process(tour.victim, "down"),
    judge: elected,
  },
  {
    who: ({ members }) => members.find((one) => one.state === "down")?.id,
    ask: (tour) => `Start ${tour.victim} again. Who will be the leader?`,
    choices: names,
    act: (tour) => tour.act.process(tour.victim, "up"),
    judge: (tour, status) => isEven(status) && [status.leader, status.leader === tour.victim
      ? "There was another election."
      : `${tour.victim} learned of term ${status.term}, and became a follower. All logs are the same again.`],
  },
  {
    who: follower,
    ask: (tour) => `Cut off ${tour.victim}, a follower. Who is the leader after its timer runs out?`,
    choices: (status) => [...names(status), "nobody"],
    act(tour, status) {
      tour.behind = tour.victim;
      tour.act.wires(tour.victim, others(status, tour.victim), "cut");
    },
    judge: (tour, { leader }) => tour.roles("pre-candidate").includes(tour.victim)
      && [leader ?? "nobody", `${tour.victim} gets no responses to its pre-vote, so it does not start a new term.`],
  },
  {
    who: (status, { behind }) => behind && behind !== status.leader && leaderOfMany(status),
    ask: (tour) => `Write x=new, kill ${tour.victim}, the leader, and reconnect ${tour.behind}.
      Who will be elected?`,
    choices: (status) => [...others(status, status.leader), "nobody"],
    async act(tour, status) {
      await tour.act.write("new");
      await tour.act.process(tour.victim, "down");
      tour.act.wires(tour.behind, others(status, tour.behind), "whole");
    },
    judge: elected,
  },
  {
    ask: (tour) => `Repair everything, then cut off ${tour.victim}, the leader, and write x=lost there.
      Will the write be committed?`,
    async act(tour, status) {
      await repair(tour, status);
      await tour.act.wires(tour.victim, others(status, tour.victim), "cut");
      tour.act.write("lost", tour.victim);
    },
    judge(tour) {
      tour.lost = tour.since("asked").find((one) => one.entry === "x=lost");
      return tour.written(() => "yes")
        ?? (hasLeft(tour) && ["no", `${tour.victim} did not hear from a majority, so it stepped down.`]);
    },
  },
  {
    who: (status, { lost }) => lost && lost.node !== status.leader
      && find(status, lost.node).last >= lost.index && lost.node,
    ask: (tour) => `Repair the links. Only ${tour.victim} has the entry x=lost. What happens to it?`,
    choices: () => ["all get it", "it is replaced"],
    act: (tour, status) => tour.act.wires(tour.victim, others(status, tour.victim), "whole"),
    judge(tour, status) {
      const { last, tail } = find(status, tour.victim);
      const isThere = tail[tour.lost.index - (last - tail.length + 1)] === tour.lost.term;
      return isEven(status) && (isThere
        ? ["all get it", `${tour.victim} was elected again, with this entry in its log.`]
        : ["it is replaced", "The leader's log wins. An entry that was never committed can be overwritten."]);
    },
  },
  {
    who: (status) => status.pauses && leaderOfMany(status),
    ask: (tour) => `Pause ${tour.victim}, the leader, until there is a new one. Who is the leader when it resumes?`,
    choices: ({ leader }) => [leader, "the new leader", "both, in the same term"],
    act: (tour, status) => repair(tour, status).then(() => tour.act.process(tour.victim, "still")),
    judge(tour, { leader, term, ...status }) {
      if (leader && find(status, tour.victim).state === "still") tour.isWoken ||= tour.act.process(tour.victim, "up");
      return tour.isWoken && isEven({ leader, term, ...status }) && [leader === tour.victim ? leader : "the new leader",
        `A pause looks just like a crash. ${tour.victim} has learned that ${leader} leads term ${term}.`];
    },
  },
  far((status) => [follower(status)], (leader, one) =>
    `Slow down the link between ${leader} and ${one}, and write. Does the write wait for ${one}?`),
  far((status) => others(status, status.leader), (leader) =>
    `Slow down all links to ${leader}, the leader, and write. Does the write wait now?`),
  {
    ask: (tour) => `Kill all nodes but ${tour.victim}, the leader. Does it remain the leader?`,
    act: (tour, status) => others(status, tour.victim).forEach((id) => tour.act.process(id, "down")),
    judge: (tour) => hasLeft(tour)
      && ["no", "Without a majority nothing can be committed. Click the others to start them again."],
  },
];

export const verdict = (said, answer, why) =>
  `${said === answer ? `Right: ${answer}` : `You said: ${said}. The answer: ${answer}`}. ${why}`;

export class Tour {
  step = 0;

  constructor(host, history, act) {
    Object.assign(this, { history, act });
    [this.text, this.buttons] = host.children;
  }

  /** The events of one kind since the experiment began, up to the moment that the page shows. */
  since(kind) {
    return this.history.moments.filter((one) => one.kind === kind && one.at >= this.begun && one.at <= this.now);
  }

  /** The messages of one kind that have arrived since then. */
  answers(what) {
    return this.history.flights.filter((one) =>
      one.what === what && one.start >= this.begun && one.arrived && one.end <= this.now);
  }

  /** The nodes that have taken a role since then. */
  roles(name) {
    return this.since("role").filter((one) => one.role === name).map((one) => one.node);
  }

  /** The answer once a write is committed; it may depend on which disks were known to have it. */
  written(answer, why = "") {
    const [asked] = this.since("asked");
    const commit = asked && this.since("commit").find((one) => one.node === asked.node && one.index >= asked.index);
    if (commit?.term !== asked?.term || !commit) return null;
    const own = this.since("saved").filter((one) => one.node === asked.node && one.last >= asked.index);
    const told = this.answers("has").filter((one) =>
      one.to === asked.node && Number(one.words.split("has ")[1]) >= asked.index);
    const inTime = [...own, ...told].filter((one) => (one.end ?? one.at) <= commit.at);
    const by = new Set(inTime.map((one) => one.node ?? one.from));
    const took = `It took ${duration(commit.at - asked.at)}, and ${list(by)} had it on disk by then.`;
    return [answer(by), `${why}${took}${by.has(asked.node) ? "" : " The leader did not wait for its own disk."}`];
  }

  draw(status, now) {
    this.now = now;
    const question = questions[this.step];
    if (!question) return this.finish();
    // Until the user has guessed, the question follows the cluster's current state.
    const about = `${this.step} ${status.leader} ${status.members.map((one) => one.state)}`;
    if (!this.said && this.shown !== about) {
      Object.assign(this, { shown: about, leader: status.leader });
      if (!status.leader) return this.say("The next question appears once a leader is elected.", []);
      this.victim = (question.who ?? leaderOfMany)(status, this);
      if (!this.victim) return this.next();
      const choices = question.choices?.(status) ?? ["yes", "no"];
      const words = `${this.step + 1} of ${questions.length}. ${question.ask(this, status)}`;
      return this.say(words, [...choices.map((one) => [one, () => this.guess(one)]), ["Skip", () => this.next()]]);
    }
    const found = this.begun && question.judge(this, status);
    if (!found) return undefined;
    this.begun = null;
    const label = this.step + 1 < questions.length ? "Next question" : "Finish";
    return this.say(verdict(this.said, ...found), [[label, () => this.next()]]);
  }

  finish() {
    if (this.shown === "end") return;
    this.shown = "end";
    const words = "That is the end of the tour. Now experiment freely: click a node or a link.";
    this.say(words, [["Start again", () => this.next(0)]]);
  }

  guess(choice) {
    const status = this.history.status(Infinity);
    // The page lags a little, and is about to ask the same question about the next leader.
    if (status.leader !== this.leader) return;
    Object.assign(this, { said: choice, begun: status.at, isWoken: false });
    this.say(`You say ${choice}. Watch the nodes …`, [["Skip", () => this.next()]]);
    questions[this.step].act(this, status);
  }

  next(step = this.step + 1) {
    Object.assign(this, { step, begun: null, said: null, shown: null });
  }

  say(text, choices) {
    const hadFocus = this.buttons.contains(document.activeElement);
    const buttons = choices.map(([words, onclick]) => h("button", { type: "button", onclick }, words));
    say(this.text, text);
    this.buttons.replaceChildren(...buttons);
    if (hadFocus) buttons[0]?.focus();
  }
}
