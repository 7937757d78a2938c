// Reads logs: a pod's in the form of the telemetry API's lines, and the panic among those of a request.

const MAX_PANIC_LINES = 5;

/** Parses the response for `pods/NAME/log?timestamps=true`. */
export function parsePodLog(text, pod) {
  const repeats = new Map();
  return text.split('\n').flatMap((line) => {
    const [, timestamp, rest] = /^(\d{4}-\S+) (.*)$/s.exec(line) ?? [];
    const millis = Date.parse(timestamp);
    if (Number.isNaN(millis)) return [];
    repeats.set(timestamp, (repeats.get(timestamp) ?? 0) + 1);
    return [{ key: `${timestamp} ${repeats.get(timestamp)}`, sequence: millis * 1000, pod, text: rest }];
  });
}

/** The lines of a request. A shared instance does not say which request wrote a line, so time decides there. */
const wasWrittenBy = ({ spanId, pod, startedAt, sequence }) => (line) =>
  line.spanId
    ? line.spanId === spanId
    : line.pod === pod && line.sequence >= Date.parse(startedAt) * 1000 && line.sequence <= sequence;

/** The message and location of the panic that a Rust or Go guest has logged before `request` trapped, if any. */
export function panicMessage(request, lines) {
  const texts = lines.filter(wasWrittenBy(request)).flatMap(({ text }) => text.split('\n'));
  const start = texts.findIndex((text) => /^(thread .* panicked at |panicked at |panic: )/.test(text));
  if (start < 0) return undefined;
  const [, location] = /panicked at (.*):$/.exec(texts[start]) ?? [];
  const rest = texts.slice(start + 1, start + 1 + MAX_PANIC_LINES);
  const end = rest.findIndex((text) => /^(note: run with|stack backtrace:)/.test(text));
  const message = (end < 0 ? rest : rest.slice(0, end)).join('\n').trim();
  return location && message ? `${message} (${location})` : texts[start];
}
