// Numbers, times and commands as text.

export const UNKNOWN = "–";

export const number = (value) => value.toLocaleString("en");

/** Such as "1 waiter" or "2 waiters". */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;

/** A command for a POSIX shell. */
export const command = (...words) => words.map((word) => (/^[\w:/.-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)).join(" ");

/** The two largest units of a duration, rounded down to seconds. */
export function duration(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  const parts = [
    [Math.floor(seconds / 86400), "d"],
    [Math.floor(seconds / 3600) % 24, "h"],
    [Math.floor(seconds / 60) % 60, "m"],
    [seconds % 60, "s"],
  ];
  const first = parts.findIndex(([value]) => value > 0);
  return first < 0 ? "0s" : parts.slice(first, first + 2).map((part) => part.join("")).join(" ");
}

/** A configured duration, such as "100ms" or "1d". */
export const limit = (ms) => (ms < 1000 ? `${ms}ms` : duration(ms).replace(/ 0.$/, ""));

/** The local time of day, such as "14:05:09". */
export const timeOfDay = (epochMs) => new Date(epochMs).toLocaleTimeString("en-GB");

/** The local time of day, after its date unless that is today. */
export function dateAndTime(epochMs) {
  const [date, today] = [epochMs, Date.now()].map((time) => new Date(time).toLocaleDateString("sv"));
  return date === today ? timeOfDay(epochMs) : `${date} ${timeOfDay(epochMs)}`;
}

/** A listed end is early by as long as the listing took, so an end at 17:00 arrives as a moment before that. */
const EARLY_MS = 10_000;

/** The minute in which a hold ends. Seconds would vary with each listing. */
export const until = ({ epoch_ms, at_most }) => dateAndTime(epoch_ms + EARLY_MS).slice(0, -3) + (at_most ? " at the latest" : "");
