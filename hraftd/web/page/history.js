/** Stores what nodes have reported, and reconstructs the cluster's state at any moment. */

/** How many events of each kind are kept, except in a recording. */
const KEPT = 4000;
/** Milliseconds after which a message that should have arrived is lost. */
const LATE = 100;

export const isLost = ({ lost, arrived, end }, at) => lost || (!arrived && at > end + LATE);

export class History {
  statuses = [];
  /** Messages, from when they were sent to when they arrived, or should have. */
  flights = [];
  /** All other events: changes of roles, processes, wires and disks, and commits. */
  events = [];

  constructor(most = KEPT) {
    this.most = most;
  }

  keep(list, one, most = this.most) {
    if (list.push(one) > most) list.splice(0, most / 4);
  }

  take(event) {
    const { statuses, flights, events } = this;
    if (event.kind === "status") this.keep(statuses, event);
    else if (event.kind === "state") {
      // A recording has only the changes at one node.
      const { members, ...last } = statuses.at(-1);
      const now = members.map((one) => (one.id === event.node ? { ...one, ...event } : one));
      this.keep(statuses, { ...last, at: event.at, members: now });
    } else if (event.kind === "sent") this.keep(flights, { ...event, start: event.at, end: event.at + event.takes });
    else if (event.kind === "message") this.land(event);
    else if (event.kind !== "connection") this.keep(events, event);
    // While a node does not answer its own page, its state is unknown.
    else this.keep(events, { ...event, kind: "process", node: statuses.at(-1)?.me, before: null });
  }

  land(message) {
    const { sent, at, lost, takes = 0, from, to } = message;
    const flight = this.flights.findLast((one) => one.start === sent && one.from === from && one.to === to);
    if (flight) Object.assign(flight, { end: at, arrived: true });
    else this.keep(this.flights, { ...message, start: sent, end: lost ? sent + takes : at, arrived: !lost });
  }

  /** Return the last report before a moment, with roles updated: an election can fit between two reports. */
  status(at) {
    const report = this.statuses.findLast((one) => one.at <= at) ?? this.statuses[0];
    const members = report.members.map((member) => {
      const change = this.events.findLast((one) => one.kind === "role" && one.node === member.id && one.at <= at);
      if (!(change?.term >= member.term)) return member;
      // Its vote in a term that has just begun has not been reported yet.
      return { ...member, vote: change.term > member.term ? "" : member.vote, role: change.role, term: change.term };
    });
    const leaders = members.filter((one) => one.state === "up" && one.role === "leader");
    const [{ id = null, term, tolerates } = {}] = leaders.sort((a, b) => b.term - a.term);
    return { ...report, members, leader: id, term, tolerates };
  }

  /** Return the state of each wire that was ever changed, by the names of its ends. */
  wires(at) {
    const changes = this.events.filter((one) => one.kind === "wires" && one.at <= at);
    return new Map(changes.flatMap(({ node, others, state }) =>
      others.map((other) => [[node, other].sort().join(" "), state])));
  }
}
