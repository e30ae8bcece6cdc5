// Icons: strokes on a grid of 24 by 24. They are decoration; a text beside them says what they mean.
import { html } from "../core/html.js";

const circle = (x, y, r) => `M${x - r} ${y}a${r} ${r} 0 1 0 ${2 * r} 0a${r} ${r} 0 1 0 ${-2 * r} 0`;
const box = (x, y, width, height) =>
  `M${x + 2} ${y}h${width - 4}q2 0 2 2v${height - 4}q0 2-2 2h${4 - width}q-2 0-2-2v${4 - height}q0-2 2-2`;
const RING = circle(12, 12, 9);

const PATHS = {
  overview: `${box(3, 3, 7, 10)}${box(14, 3, 7, 6)}${box(14, 13, 7, 8)}${box(3, 17, 7, 4)}`,
  nodes: `${box(3, 4, 18, 7)}${box(3, 14, 18, 7)}M7 7.5h.01M7 17.5h.01`,
  events: "M3.5 12a8.5 8.5 0 1 0 2.7-6.2L3.5 8.5M3.5 4v4.5H8M12 8v4.5l3 1.5",
  shards: `${box(3, 5, 18, 14)}M9 5v14M15 5v14`,
  plans: `${circle(6, 6, 2.5)}${circle(18, 18, 2.5)}M12 6h4q2 0 2 2v7.5M6 8.5V16q0 2 2 2h4`,
  namespaces: "M12 3l9 5-9 5-9-5zM3 12.5l9 5 9-5M3 16.5l9 5 9-5",
  slow: `${circle(12, 13.5, 7.5)}M12 9.5v4l2.5 1.5M9.5 2.5h5`,
  devices: `${box(6, 6, 12, 12)}M10 3v3M14 3v3M10 18v3M14 18v3M3 10h3M3 14h3M18 10h3M18 14h3`,
  groups: `${box(3, 3, 18, 18)}${circle(12, 8.5, 1.5)}${circle(8, 15, 1.5)}${circle(16, 15, 1.5)}`,
  rollouts: `${circle(12, 12, 1.5)}M8 8a5.7 5.7 0 0 0 0 8M16 8a5.7 5.7 0 0 1 0 8M5 5a10 10 0 0 0 0 14M19 5a10 10 0 0 1 0 14`,
  keys: `${circle(8, 16, 4.5)}M11.5 12.5L20 4M16.5 7.5l3 3`,
  jobs: "M4 11V9q0-3 3-3h13M17 3l3 3-3 3M20 13v2q0 3-3 3H4M7 15l-3 3 3 3",
  users: `${circle(9, 8, 3.5)}M2.5 20q0-5.5 6.5-5.5t6.5 5.5M16 4.5a3.5 3.5 0 0 1 0 7M18.5 15q3 1.2 3 5`,
  ok: `${RING}M8.5 12.5l2.5 2.5 4.5-5.5`,
  info: `${RING}M12 11v5M12 8h.01`,
  warn: "M10.3 4.5q1.7-2.5 3.4 0L21 17.5q1 2.5-1.7 2.5H4.7Q2 20 3 17.5zM12 9.5v4M12 16.5h.01",
  bad: `${RING}M12 7.5v5M12 16h.01`,
  lock: `${box(5, 11, 14, 10)}M8 11V7.5a4 4 0 0 1 8 0V11`,
  unlock: `${box(5, 11, 14, 10)}M8 11V7.5a4 4 0 0 1 7.7-1.5`,
  sun: `${circle(12, 12, 4)}M12 2.5v2M12 19.5v2M2.5 12h2M19.5 12h2M5.3 5.3l1.4 1.4M17.3 17.3l1.4 1.4M5.3 18.7l1.4-1.4M17.3 6.7l1.4-1.4`,
  moon: "M20 14.5A8.5 8.5 0 1 1 9.5 4 7 7 0 0 0 20 14.5z",
  logout: "M10 4H6Q4 4 4 6v12q0 2 2 2h4M10 12h11M17 8l4 4-4 4",
  menu: "M4 7h16M4 12h16M4 17h16",
  close: "M6 6l12 12M18 6L6 18",
  check: "M5 12.5l4.5 4.5L19 7",
  copy: `${box(9, 9, 12, 12)}M5 15q-2 0-2-2V5q0-2 2-2h8q2 0 2 2`,
  search: `${circle(11, 11, 7)}M16 16l5 5`,
  download: "M12 4v11M7.5 11l4.5 4.5 4.5-4.5M4 20h16",
  edit: "M4 20l1-4.5L16 4.5q1.5-1.5 3.5.5t.5 3.5L8.5 19z",
  trash: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13M10 11v5M14 11v5",
  undo: "M9 4L4 9l5 5M4 9h10.5a5.5 5.5 0 0 1 0 11H10",
  refresh: "M20 12a8 8 0 1 1-2.5-5.8L20 8.5M20 3.5v5h-5",
  pause: "M9 5v14M15 5v14",
  play: "M7 4.5l12 7.5-12 7.5z",
  stop: box(5, 5, 14, 14),
  left: "M14.5 6l-6 6 6 6",
  up: "M6 14.5l6-6 6 6",
  down: "M6 9.5l6 6 6-6",
  empty: "M3 13l3-8h12l3 8v4q0 2-2 2H5q-2 0-2-2zM3 13h5l1.5 2.5h5L16 13h5",
};

export function Icon({ name }) {
  return html`<svg class="icon" viewBox="0 0 24 24" aria-hidden="true"><path d=${PATHS[name]} /></svg>`;
}
