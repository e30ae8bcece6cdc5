// JSON as text. JSON.parse would round big integers, turn 1.0 into 1 and reorder names that are numbers, so values
// stay the text that they came as. Names are keys of Maps, where `__proto__` is a name like any other.

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s"{}[\],:]+/g;
const INDENT_MAX = 32;

const opens = (token) => token === "{" || token === "[";
const closes = (token) => token === "}" || token === "]";

export const tokensOf = (json) => json.match(TOKEN) ?? [];

export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** The members of an object: a Map from each name to the JSON of its value. */
export function membersOf(json = "{}") {
  const members = new Map();
  let depth = 0;
  let member = [];
  for (const token of tokensOf(json).slice(1)) {
    if (depth === 0 && (token === "," || token === "}")) {
      if (member.length > 0) members.set(JSON.parse(member[0]), member.slice(2).join(""));
      member = [];
    } else {
      depth += opens(token) - closes(token);
      member.push(token);
    }
  }
  return members;
}

const escaped = (name) => name.replaceAll("~", "~0").replaceAll("/", "~1");

const namesOf = (pointer) =>
  pointer
    .split("/")
    .slice(1)
    .map((name) => name.replaceAll("~1", "/").replaceAll("~0", "~"));

export const pointerTo = (names) => names.map((name) => `/${escaped(name)}`).join("");

/** The JSON Pointer of a path that somebody has typed, where a tilde may stand for itself. */
export const pointerOf = (path) => pointerTo(namesOf(`/${path.replace(/^\//, "")}`));

/** Whether two JSON Pointers are equal, or one leads into the other. */
export const overlaps = (one, other) => `${one}/`.startsWith(`${other}/`) || `${other}/`.startsWith(`${one}/`);

/** The JSON at a pointer, which may be a whole object. Undefined if there is none. */
export const valueAt = (json, pointer) =>
  namesOf(pointer).reduce((outer, name) => (outer?.startsWith("{") ? membersOf(outer).get(name) : undefined), json);

/** The fields of a section: a Map from each JSON Pointer to the JSON of its value. An empty object is a field. */
export function fieldsOf(json, above = "") {
  const fields = [...membersOf(json)].flatMap(([name, value]) => {
    const pointer = `${above}/${escaped(name)}`;
    return value.startsWith('{"') ? [...fieldsOf(value, pointer)] : [[pointer, value]];
  });
  return new Map(fields);
}

/** The merge patch that puts `json` at a JSON Pointer. */
export function patchOf(pointer, json) {
  return namesOf(pointer).reduceRight((inner, name) => `{${JSON.stringify(name)}:${inner}}`, json);
}

/** Valid JSON with a line for each value. Only white space changes. */
export function indented(json) {
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
  const spaced = tokensOf(json).map((token, index, tokens) => {
    depth += opens(token) - closes(token);
    if (opens(token) && !closes(tokens[index + 1])) return token + newLine();
    if (closes(token) && !opens(tokens[index - 1])) return newLine() + token;
    if (token === ",") return token + newLine();
    return token === ":" ? ": " : token;
  });
  return spaced.join("");
}
