// How keys and their values are shown in tables.
import { bytesOf, decode, format, html, Text } from "../../kit.js";

const PREVIEW_CHARACTERS = 80;
const PREVIEW_BASE64 = 512;
export const BINARY = /[^\P{Cc}\t\n\r]|\p{Cs}/u;

/** The time to live of a KeyValue. */
export const lifeOf = (item) => (item.ttlMs ? format.duration(item.ttlMs) : "no limit");

/** The size of the bytes that `base64` stands for. */
export const sizeOf = (base64 = "") => (base64.length / 4) * 3 - (base64.slice(-2).split("=").length - 1);

/** The beginning of a value, for a table. */
export function Preview({ base64 = "" }) {
  const text = decode(bytesOf(base64.slice(0, PREVIEW_BASE64)));
  if (BINARY.test(text.slice(0, PREVIEW_CHARACTERS))) return html`<span class="absent">binary</span>`;
  return html`<${Text} mono max=${PREVIEW_CHARACTERS} value=${text} />`;
}
