// Numbers and times in readable form.

const number = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });

export const count = (value) => (value >= 100_000 ? compact : number).format(value ?? 0);
export const plural = (value, one, many = `${one}s`) => `${count(value)} ${value === 1 ? one : many}`;

/** A number of bytes. */
export function size(bytes) {
  const [unit, name] = [[2 ** 30, "GiB"], [2 ** 20, "MiB"], [2 ** 10, "KiB"]].find(([unit]) => bytes >= unit) ?? [1, "bytes"];
  return `${number.format(bytes / unit)} ${name}`;
}

export function duration(ms) {
  if (ms < 950) return `${Math.max(10, Math.round(ms / 10) * 10)} ms`;
  if (ms < 60_000) return `${number.format(ms / 1000)} s`;
  return age(ms / 1000);
}

/** The largest unit of a time in seconds. */
export function age(seconds) {
  const units = [[86_400, "day"], [3_600, "hour"], [60, "minute"]];
  const [size, unit] = units.find(([size]) => seconds >= size) ?? [1, "second"];
  return plural(Math.floor(seconds / size), unit);
}

export const ago = (at) => {
  const seconds = Date.now() / 1000 - at;
  return seconds < 5 ? "now" : `${age(seconds)} ago`;
};

export const clock = (ms) => new Date(ms).toLocaleTimeString([], { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" });
export const day = (ms) => new Date(ms).toLocaleDateString([], { dateStyle: "medium" });
export const date = (seconds) => new Date(seconds * 1000).toLocaleString([], { dateStyle: "medium", timeStyle: "short" });

/** The items of a list that is separated by commas. */
export const items = (text) => text.split(",").map((item) => item.trim()).filter(Boolean);
