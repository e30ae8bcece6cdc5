// Patterns for keys, written as for Redis: * ? [a-c] [^a], and \ before a character that stands for itself.

/** Twice the longest key, so that each of its characters can be escaped. */
export const PATTERN_LENGTH_MAX = 2048;

const TOKEN = /(?<star>\*)|(?<any>\?)|\[(?<not>\^?)(?<members>(?:\\.|[^\]\\])+)\]|\\?(?<plain>.)/gsu;
const MEMBER = /\\?(.)(?:-\\?(.))?/gsu;

const escaped = (code) => `\\u{${code.toString(16)}}`;

function expressionOf({ any, not, members, plain }) {
  if (any) return ".";
  if (plain) return escaped(plain.codePointAt(0));
  const ranges = [...members.matchAll(MEMBER)].map(([, first, last = first]) => {
    const codes = [first, last].map((character) => character.codePointAt(0));
    return `${escaped(Math.min(...codes))}-${escaped(Math.max(...codes))}`;
  });
  return `[${not}${ranges.join("")}]`;
}

/** `{start, matches(name)}`: how all matches begin, and the test. It never goes back behind a star, so it stays fast. */
export function parsePattern(pattern) {
  const tokens = [...pattern.matchAll(TOKEN)].map((found) => found.groups);
  const wildcard = tokens.findIndex((token) => !token.plain);
  const start = tokens.slice(0, wildcard < 0 ? undefined : wildcard).map((token) => token.plain);
  const sources = `^${tokens.map((token) => (token.star ? "*" : expressionOf(token))).join("")}$`.split("*");
  const parts = sources.map((source) => new RegExp(source, "gsu"));
  const matches = (name) => {
    let position = 0;
    return parts.every((part) => {
      part.lastIndex = position;
      const isFound = part.test(name);
      position = part.lastIndex;
      return isFound;
    });
  };
  return { start: start.join(""), matches };
}
