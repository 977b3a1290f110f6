/** Stores what nodes have reported, and reconstructs the cluster's state at any moment. */

/** How many statuses and changes a node's page keeps. */
const KEPT = 4000;
/** Milliseconds after which a message that should have arrived is lost. */
const LATE = 100;

export const wireKey = (a, b) => [a, b].sort().join(" ");
export const isLost = ({ lost, arrived, end }, at) => lost || (!arrived && at > end + LATE);

/** Return how many items of a sorted list have at most this value in a field. */
export function countUpTo(items, field, value) {
  let [low, high] = [0, items.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (items[middle][field] <= value) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** The kinds of event that every write causes, apart from messages. */
const WRITE_STEPS = ["asked", "saved", "commit"];

export class History {
  constructor(most = KEPT) {
    this.most = most;
    this.clear();
  }

  clear() {
    this.statuses = [];
    /** Messages by the time when they were sent, and the longest time that one has taken. */
    this.flights = [];
    this.longest = 0;
    /** When entries were appended, saved and committed. */
    this.writes = [];
    /** All other events: changes of roles, processes, wires and disks, and the tour's progress. */
    this.events = [];
  }

  keep(list, one) {
    if (list.push(one) > this.most) list.splice(0, this.most / 4);
  }

  take(event) {
    const { statuses, events } = this;
    if (event.kind === "status") this.keep(statuses, event);
    else if (event.kind === "state") {
      // A recording has only the changes at one node.
      const { members, ...last } = statuses.at(-1);
      const now = members.map((one) => (one.id === event.node ? { ...one, ...event } : one));
      this.keep(statuses, { ...last, at: event.at, members: now });
    } else if (event.kind === "sent") this.addFlight({ ...event, start: event.at, end: event.at + event.takes });
    else if (event.kind === "message") this.land(event);
    else if (WRITE_STEPS.includes(event.kind)) this.keep(this.writes, event);
    else if (event.kind !== "connection") this.keep(events, event);
    // While a node does not answer its own page, its state is unknown. A proxy's silence says nothing about it.
    else if (event.isDirect) this.keep(events, { ...event, kind: "process", node: statuses.at(-1)?.me, before: null });
  }

  addFlight(flight) {
    this.flights.splice(countUpTo(this.flights, "start", flight.start), 0, flight);
    this.longest = Math.max(this.longest, flight.end - flight.start);
  }

  land(message) {
    const { sent, at, lost, takes = 0, from, to } = message;
    this.longest = Math.max(this.longest, at - sent);
    const flight = this.sentBetween(sent, sent).find((one) => one.from === from && one.to === to && !one.arrived);
    if (flight && !lost) Object.assign(flight, { end: at, arrived: true });
    else this.addFlight({ ...message, start: sent, end: lost ? sent + takes : at, arrived: !lost });
  }

  /** Return the messages that were sent in a period. Times have at most three decimals. */
  sentBetween(first, last) {
    const { flights } = this;
    return flights.slice(countUpTo(flights, "start", first - 0.0005), countUpTo(flights, "start", last));
  }

  /** Return the messages that were under way at some time in a period. */
  flightsBetween(first, last) {
    return this.sentBetween(first - this.longest, last).filter((flight) => flight.end >= first);
  }

  /** Return the last report before a moment, with the changes since: an election can fit between two reports. */
  status(at) {
    const report = this.statuses[Math.max(0, countUpTo(this.statuses, "at", at) - 1)];
    const members = report.members.map((reported) => {
      const latest = (kind) =>
        this.events.findLast((one) => one.kind === kind && one.node === reported.id && one.at <= at);
      const since = (change, before) => (change?.at > report.at ? change.state : before);
      const state = since(latest("process"), reported.state);
      const member = { ...reported, state, disk: since(latest("disk"), reported.disk) };
      const change = latest("role");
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
      others.map((other) => [wireKey(node, other), state])));
  }
}
