/** Lists the questions and answers of a saved lesson, so that a teacher can mark it. */
import { h, say } from "./dom.js";
import { questions } from "./questions.js";
import { time } from "./words.js";

/** Return the last progress of each experiment, in order. */
function experiments(events) {
  const guesses = events.map((event) => event.progress).filter((progress) => progress.guess);
  return [...new Map(guesses.map((progress) => [progress.startedAt, progress])).values()];
}

function attempt({ question, guess, outcome, hasFailed, startedAt }, show) {
  const result = outcome && !hasFailed ? outcome : `You said: ${guess}. ${outcome ?? "The result was not awaited."}`;
  const button = h("button", { type: "button", onclick: () => show(startedAt) }, time(startedAt));
  return h("li", {}, button, h("div", {}, h("b", {}, question), h("p", {}, result)));
}

/** Fill a section with every attempt at each question that was reached. `show` moves the replay to a time. */
export function listAnswers(section, history, show) {
  const events = history.events.filter((event) => event.kind === "tour");
  const all = experiments(events);
  const reached = Math.max(0, ...events.map(({ progress: { step, guess } }) => (guess ? step + 1 : step)));
  const byQuestion = questions.slice(0, reached).map((_, step) => all.filter((one) => one.step === step));
  const judged = byQuestion.flatMap((attempts) => attempts.find((one) => one.answer !== undefined) ?? []);
  const right = judged.filter(({ guess, answer }) => guess === answer);
  const [, score, list] = section.children;
  const total = questions.length;
  say(score, `Questions with a result: ${judged.length} of ${total}. Right at the first guess: ${right.length}.`);
  list.replaceChildren(...byQuestion.flatMap((attempts, step) =>
    (attempts.length ? attempts.map((one) => attempt(one, show)) : h("li", {}, `${step + 1} of ${total}. Skipped.`))));
  section.hidden = !reached;
}
