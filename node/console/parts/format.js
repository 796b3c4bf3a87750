// Formats numbers, times and commands for people.

/** With commas between thousands. `Intl` would take longer to start than the whole page. @param {number} number */
export const count = (number) => String(Math.round(number)).replace(/\B(?=(\d{3})+$)/g, ",");

/** As "1 route" or "3 routes". @param {number} number @param {string} one */
export const plural = (number, one, many = `${one}s`) => `${count(number)} ${number === 1 ? one : many}`;

/** @param {number} part from 0 to 1 */
export const percent = (part) => `${(part * 100).toFixed(1)}\u00a0%`;

/** Rounds up to whole KiB. @param {number} bytes */
export const size = (bytes) => `${count(Math.ceil(bytes / 1024))}\u00a0KiB`;

/** @param {number} ms */
export function duration(ms) {
  if (ms < 10) return `${ms.toFixed(1)}\u00a0ms`;
  return ms < 1000 ? `${Math.round(ms)}\u00a0ms` : `${(ms / 1000).toFixed(1)}\u00a0s`;
}

/** @param {number} perSecond */
export const rate = (perSecond) => perSecond >= 10 ? count(perSecond) : perSecond.toFixed(1);

/** As "5 min". Rounds down, as gwctl and the nodes do. @param {number} seconds */
export function span(seconds) {
  if (seconds < 120) return `${Math.max(0, Math.floor(seconds))}\u00a0s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)}\u00a0min`;
  return seconds < 172800
    ? `${Math.floor(seconds / 3600)}\u00a0h`
    : `${Math.floor(seconds / 86400)}\u00a0days`;
}

/** As "5 min ago" or "in 3 days", without a line break. @param {number} at seconds since 1970 */
export function relative(at) {
  const seconds = at - Date.now() / 1000;
  if (Math.abs(seconds) < 10) return "just\u00a0now";
  return seconds > 0 ? `in\u00a0${span(seconds)}` : `${span(-seconds)}\u00a0ago`;
}

/** A time of the user's time zone, without the date if it is today. @param {number} at seconds since 1970 */
export function time(at) {
  const date = new Date(at * 1000);
  const two = (/** @type {number} */ number) => String(number).padStart(2, "0");
  const clock = `${two(date.getHours())}:${two(date.getMinutes())}`;
  if (date.toDateString() === new Date().toDateString()) return clock;
  return `${date.getFullYear()}-${two(date.getMonth() + 1)}-${two(date.getDate())}\u00a0${clock}`;
}

/** Turns a message of a node into a sentence. @param {string} text */
export function sentence(text) {
  const whole = text.trim().replace(/([^.?!])$/, "$1.");
  return whole.charAt(0).toUpperCase() + whole.slice(1);
}

/**
 * Writes a command for a shell. Words can come from a link that a stranger has made, so they are quoted.
 * @param {(string | number)[]} words
 * @param {Record<string, string | string[] | undefined>} options empty ones are left out
 */
export function gwctl(words, options = {}) {
  const flags = Object.entries(options).flatMap(([name, values]) =>
    [values ?? []].flat().filter((value) => value).flatMap((value) => [`--${name}`, value])
  );
  return ["gwctl", ...words, ...flags].map((word) => quote(String(word))).join(" ");
}

/** @param {string} word */
export function quote(word) {
  const printable = word.replace(/\p{C}/gu, " ");
  return /^[\w.,:/=@-]+$/.test(printable) ? printable : `'${printable.replaceAll("'", "'\\''")}'`;
}
