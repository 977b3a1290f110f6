/**
 * The tour's questions, each with an experiment and an answer from what the nodes report.
 *
 * Each question has these functions:
 *
 * - `pickTarget` returns the node that the question is about, if there is one. The default is the leader.
 * - `details` returns what else the experiment needs to remember, in the tour's progress.
 * - `ask` returns the question, and `choices` its possible answers. The default is yes or no.
 * - `run` carries out the experiment's actions, and throws if one fails.
 * - `judge` returns the answer and its explanation, or nothing while they are unknown. The answer is null if the
 *   experiment did not go as the question says.
 * - `cleanUp` undoes the experiment when the user moves on, unless a later question builds on it.
 *
 * `needs` tells the user what `pickTarget` looks for. A question with `needsPrevious` is about a fault that the
 * question before it has left behind.
 */
import { wireKey } from "./history.js";
import { PROCESS, WIRE } from "./states.js";
import { list, role } from "./words.js";

/** How many faults are named as reasons. */
const MAX_OBSTACLES = 4;

const memberIds = ({ members }) => members.map((member) => member.id);
const peersOf = (status, id) => memberIds(status).filter((peer) => peer !== id);
const findMember = (status, id) => status.members.find((member) => member.id === id);
const isRunning = (member) => member.state === PROCESS.running;
const wireState = ({ wires }, a, b) => wires.get(wireKey(a, b)) ?? WIRE.healthy;
/** Return the running nodes that a running node can reach, including itself. */
const reachedBy = (status, { id }) =>
  status.members.filter((member) => isRunning(member) && wireState(status, id, member.id) !== WIRE.cut);
const isolatedNode = (status) =>
  status.members.find((member) => isRunning(member) && reachedBy(status, member).length === 1)?.id;
const anyFollower = ({ members }) => members.find((member) => isRunning(member) && member.role === "follower")?.id;
/** The leader, if the cluster is large enough to survive its failure. */
export const replaceableLeader = ({ leader, members }) => members.length > 2 && leader;
const hasSteppedDown = (tour) => tour.nodesThatBecame("follower").includes(tour.target);
/** Repeat the question after an election, because the new leader may not have the write that it is about. */
const repeatIfLeaderChanged = (tour) => (tour.nodesThatBecame("leader").length ? tour.next(tour.progress.step) : null);

/**
 * Return whether all nodes follow one leader, and have caught up with what was committed before the experiment.
 * A log that ends in the leader's term agrees with the leader's log, even while clients keep adding to it.
 */
function hasConverged(tour, { leader, term, members }) {
  const committed = Math.max(...tour.status(tour.progress.startedAt).members.map((member) => member.commit));
  return leader && members.every((member) =>
    isRunning(member) && member.term === term && (member.tail.at(-1) ?? term) === term && member.commit >= committed);
}

/** Heal all processes, wires and disks, whatever the user or a skipped question has left behind. */
export const repair = ({ actions }, status) => Promise.all(status.members.flatMap((member) => [
  actions.wires(member.id, peersOf(status, member.id), WIRE.healthy),
  actions.disk(member.id, "healthy"),
  !isRunning(member) && actions.process(member.id, PROCESS.running),
]));

/** Describe everything that is broken, or return an empty text. */
export function obstacles(status) {
  const faults = status.members.flatMap((member) => {
    const { id, disk } = member;
    const peers = (state) => peersOf(status, id).filter((peer) => peer > id && wireState(status, id, peer) === state);
    return [
      !isRunning(member) && `${id} is ${role(member)}`,
      member.outside && isRunning(member) && `${id} runs in another terminal`,
      disk !== "healthy" && `${id} has a ${disk} disk`,
      peers(WIRE.cut).length && `${id} is cut off from ${list(peers(WIRE.cut))}`,
      peers(WIRE.slow).length && `${id} has a slow link to ${list(peers(WIRE.slow))}`,
    ];
  }).filter(Boolean);
  const rest = faults.length > MAX_OBSTACLES ? `, and ${faults.length - MAX_OBSTACLES} more` : "";
  return faults.length ? `At the moment, ${faults.slice(0, MAX_OBSTACLES).join("; ")}${rest}.` : "";
}

/** Return the winner of an election, and what decided it. `explain` receives the victory, and gives the rule. */
const judgeElection = (explain) => (tour, status) => {
  const roleChanges = tour.events("role");
  const victory = roleChanges.find((event) => event.role === "leader" && event.node !== tour.target);
  const [firstToTimeOut] = tour.nodesThatBecame("pre-candidate");
  if (!victory) {
    const canWin = (member) => isRunning(member) && reachedBy(status, member).length > status.members.length / 2;
    const isHopeless = firstToTimeOut && !status.members.some(canWin);
    return isHopeless && ["nobody", `No node can reach a majority. ${obstacles(status)}`];
  }
  const splitVote = roleChanges.find((event) => event.role === "candidate" && event.term < victory.term);
  const remark = splitVote ? ` Term ${splitVote.term} had no leader.` : "";
  return [victory.node, `${explain(tour, victory, firstToTimeOut)}${remark}`];
};

function explainTimers(_, { node: winner }, firstToTimeOut) {
  const luck = firstToTimeOut === winner ? "Its timer ran out first" : "It did not time out first, but got a majority";
  return `${luck}. Election timeouts are random, so any up-to-date follower can win.`;
}

function explainRestriction(tour, { node: winner, at }) {
  const { laggingNode } = tour.progress;
  const rule = "A node votes only for a candidate whose log is at least as up to date as its own";
  if (winner === laggingNode) return `${rule}, and the nodes that voted for ${winner} did not have x=new either.`;
  const [behind, ahead] = [laggingNode, winner].map((id) => findMember(tour.status(at), id).last);
  // A vote may also be refused for other reasons, which say nothing about this rule.
  const refusal = tour.messages("voted").find((vote) => vote.to === laggingNode && vote.why === "my log is newer");
  const example = refusal ? ` ${refusal.from} refused to vote for it: “${refusal.why}”.` : "";
  return `${rule}, so ${laggingNode} cannot win without x=new. Its log ended at entry ${behind}, and ${winner}'s at
    entry ${ahead}.${example}`;
}

/** Return the event that appended x=lost, if only a former leader has that entry. Later writes may hide it in a log. */
function lostEntry(status, { history }) {
  const write = history.writes.findLast((event) => event.kind === "asked" && event.entry === "x=lost");
  if (!write || write.node === status.leader) return null;
  const { last, tail, commit } = findMember(status, write.node);
  return tail.at(-1) === write.term && last >= write.index && commit < write.index ? write : null;
}

/** Build a question about whether a write waits for followers behind slow wires. */
const slowWireQuestion = (chooseFollowers, ask) => ({
  details: (status) => ({ slowFollowers: chooseFollowers(status) }),
  ask: ({ target, slowFollowers }) => ask(target, ...slowFollowers),
  async run(tour, _, { target, slowFollowers }) {
    await tour.actions.wires(target, slowFollowers, WIRE.slow);
    tour.write("far");
  },
  judge(tour) {
    const answer = (savedBy) => (tour.progress.slowFollowers.some((id) => savedBy.has(id)) ? "yes" : "no");
    const result = tour.judgeWrite(answer);
    if (!result) return repeatIfLeaderChanged(tour);
    const [waited, timing] = result;
    const reason = waited === "yes" ? "Its majority needed a slow link." : "The fastest majority is enough.";
    return [waited, `${reason} ${timing}`];
  },
  cleanUp: (tour) => tour.actions.wires(tour.target, tour.progress.slowFollowers, WIRE.healthy),
});

export const questions = [
  {
    pickTarget: ({ leader }) => leader,
    ask: () => "How many disks must have a write before the leader commits it?",
    choices: ({ members }) => members.map((_, index) => String(index + 1)),
    run: (tour) => tour.write("1"),
    judge(tour, { members }) {
      const majority = String(Math.floor(members.length / 2) + 1);
      const explanation = `That is a majority of ${members.length}. `;
      return tour.judgeWrite(() => majority, explanation) ?? repeatIfLeaderChanged(tour);
    },
  },
  {
    ask: ({ target }) => `Kill ${target}, the leader. Who will be elected?`,
    choices: (status) => [...peersOf(status, status.leader), "nobody"],
    run: (tour) => tour.actions.process(tour.target, PROCESS.stopped),
    judge: judgeElection(explainTimers),
  },
  {
    needsPrevious: true,
    needs: "a node that has been killed",
    pickTarget: ({ members }) => members.find((member) => member.state === PROCESS.stopped)?.id,
    ask: ({ target }) => `Start ${target} again. Who will be the leader?`,
    choices: memberIds,
    run: (tour) => tour.actions.process(tour.target, PROCESS.running),
    judge: (tour, status) => hasConverged(tour, status) && [status.leader, status.leader === tour.target
      ? `${tour.target} started as a follower, but then won the election for term ${status.term}.`
      : `${tour.target} learned of term ${status.term}, and became a follower. Its log has caught up.`],
  },
  {
    needs: "a running follower",
    pickTarget: anyFollower,
    ask: ({ target }) => `Cut off ${target}, a follower. Who is the leader after its timer runs out?`,
    choices: (status) => [...memberIds(status), "nobody"],
    run: (tour, status) => tour.actions.wires(tour.target, peersOf(status, tour.target), WIRE.cut),
    judge: (tour, { leader }) => tour.nodesThatBecame("pre-candidate").includes(tour.target)
      && [leader ?? "nobody", `${tour.target} gets no responses to its pre-vote, so it does not start a new term.`],
  },
  {
    needsPrevious: true,
    needs: "three or more nodes, and a running follower that is cut off from all others",
    pickTarget: (status) => isolatedNode(status) && isolatedNode(status) !== status.leader && replaceableLeader(status),
    details: (status) => ({ laggingNode: isolatedNode(status) }),
    ask: ({ target, laggingNode }) => `Write x=new, kill ${target}, the leader, and reconnect ${laggingNode}.
      Who will be elected?`,
    choices: (status) => [...peersOf(status, status.leader), "nobody"],
    async run({ actions }, status, { target, laggingNode }) {
      await actions.write("new");
      await actions.process(target, PROCESS.stopped);
      await actions.wires(laggingNode, peersOf(status, laggingNode), WIRE.healthy);
    },
    judge: judgeElection(explainRestriction),
  },
  {
    ask: ({ target }) => `Repair everything, then cut off ${target}, the leader, and write x=lost there.
      Will the write be committed?`,
    async run(tour, status, { target }) {
      await repair(tour, status);
      await tour.actions.wires(target, peersOf(status, target), WIRE.cut);
      tour.write("lost", target);
    },
    judge(tour, { members }) {
      const committed = tour.judgeWrite(() => "yes");
      // The repair is part of the experiment, and a restart takes a while.
      if (committed || !hasSteppedDown(tour) || !members.every(isRunning)) return committed;
      if (!tour.appended()) return [null, `${tour.target} stepped down before x=lost arrived, so no log has it.`];
      return ["no", `A commit needs a majority. ${tour.target} had none, and stepped down.`];
    },
  },
  {
    needsPrevious: true,
    needs: "a former leader whose log has x=lost, not committed",
    pickTarget: (status, tour) => lostEntry(status, tour)?.node,
    details: (status, tour) => ({ lost: lostEntry(status, tour) }),
    ask: ({ target }) => `Repair the links. Only ${target} has the entry x=lost. What happens to it?`,
    choices: () => ["all get it", "it is replaced"],
    run: repair,
    judge(tour, status) {
      const { last, tail } = findMember(status, tour.target);
      const { index, term } = tour.progress.lost;
      const firstInTail = last - tail.length + 1;
      // If later writes have pushed the entry out of view, only an election can have saved it.
      const isKept = index < firstInTail
        ? tour.nodesThatBecame("leader").includes(tour.target) : tail[index - firstInTail] === term;
      return hasConverged(tour, status) && (isKept
        ? ["all get it", `${tour.target} was elected again, with this entry in its log.`]
        : ["it is replaced", "The leader's log wins. An entry that was never committed can be overwritten."]);
    },
  },
  {
    needs: "three or more nodes, and a system that can pause a process, which Windows cannot",
    pickTarget: (status) => status.pauses && replaceableLeader(status),
    ask: ({ target }) => `Pause ${target}, the leader, until there is a new one. Who is the leader when it resumes?`,
    choices: ({ leader }) => [leader, "the new leader", "both, in the same term"],
    async run(tour, status, { target }) {
      await repair(tour, status);
      await tour.actions.process(target, PROCESS.paused);
    },
    judge(tour, status) {
      const { leader, term } = status;
      const isPaused = findMember(status, tour.target).state === PROCESS.paused;
      if (leader && isPaused && !tour.progress.resumedAt) {
        tour.record(tour.progress, { resumedAt: tour.now });
        // If this fails, the deadline names the paused node.
        tour.actions.process(tour.target, PROCESS.running).catch(() => null);
      }
      if (!tour.progress.resumedAt || !hasConverged(tour, status)) return null;
      const answer = leader === tour.target ? leader : "the new leader";
      return [answer, `A pause looks just like a crash. ${tour.target} has learned that ${leader} leads term ${term}.`];
    },
  },
  slowWireQuestion((status) => [anyFollower(status) ?? peersOf(status, status.leader)[0]], (leader, follower) =>
    `Slow down the link between ${leader} and ${follower}, and write. Does the write wait for ${follower}?`),
  slowWireQuestion((status) => peersOf(status, status.leader), (leader) =>
    `Slow down all links to ${leader}, the leader, and write. Does the write wait now?`),
  {
    ask: ({ target }) => `Kill all nodes but ${target}, the leader. Does it remain the leader?`,
    run: ({ actions, target }, status) =>
      Promise.all(peersOf(status, target).map((id) => actions.process(id, PROCESS.stopped))),
    judge: (tour) => hasSteppedDown(tour)
      && ["no", "Without a majority nothing can be committed. Click the others to start them again."],
  },
];
