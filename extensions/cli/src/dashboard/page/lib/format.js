// Formats numbers, sizes and times. An unknown value is shown as a dash.

const NONE = "–";
const numbers = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const hours = new Intl.DateTimeFormat("en-GB", { timeStyle: "short" });
const seconds = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const days = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });

const ifKnown = (format) => (value) => (value === null || value === undefined ? NONE : format(value));
const short = (number) => Number(number.toFixed(number < 10 ? 1 : 0));

// Orders "Stock-2" before "Stock-10".
export const naturalOrder = new Intl.Collator("en", { numeric: true }).compare;

export const count = ifKnown(numbers.format);
export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
export const percent = ifKnown((permille) => `${Math.round(permille / 10)} %`);
export const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 }).format;

export const rate = ifKnown((number) => (number > 0 && number < 0.1 ? "< 0.1" : number < 10 ? `${short(number)}` : count(number)));

export const latency = (us) => {
  if (!us) return NONE;
  if (us < 1000) return `${Math.round(us)} µs`;
  return us < 1e6 ? `${short(us / 1000)} ms` : `${short(us / 1e6)} s`;
};

export const bytes = ifKnown((number) => {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, number)) / 10));
  return `${short(number / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
});

export const duration = (ms) => {
  const all = Math.max(0, Math.floor(ms / 1000));
  if (all < 60) return `${all} s`;
  if (all < 7200) return `${Math.floor(all / 60)} min`;
  return all < 172800 ? `${Math.floor(all / 3600)} h` : `${Math.floor(all / 86400)} d`;
};

// Wall-clock times use the browser's time zone.
export const clock = hours.format;
export const exactClock = seconds.format;
export const day = days.format;
