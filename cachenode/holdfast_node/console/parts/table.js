// A table. On a phone each row becomes a block with labelled values, headed by its first column.
import * as format from "../core/format.js";
import { classes, html, useEffect, useLayoutEffect, useMemo, useRef, useState } from "../core/html.js";
import { stored, useStore } from "../core/store.js";
import { Button } from "./controls.js";
import { Icon } from "./icons.js";

const PAGE_ROWS = 50;
const collator = new Intl.Collator("en", { numeric: true });

export function sorted(rows, column, isDescending) {
  if (!column?.sort) return rows;
  const compare = (a, b) => (typeof a === "number" ? a - b : collator.compare(a ?? "", b ?? ""));
  return rows.toSorted((a, b) => compare(column.sort(a), column.sort(b)) * (isDescending ? -1 : 1));
}

const cellClass = (column) => classes(column.numeric && "numeric", column.wide && "wide");

function Heading({ column, order, setOrder }) {
  if (!column.sort) return html`<th scope="col" class=${cellClass(column)}>${column.title}</th>`;
  const isSorted = order.title === column.title;
  const direction = order.isDescending ? "descending" : "ascending";
  const isDescending = isSorted ? !order.isDescending : Boolean(column.numeric);
  return html`<th scope="col" class=${cellClass(column)} aria-sort=${isSorted ? direction : undefined}>
    <button type="button" onClick=${() => setOrder({ title: column.title, isDescending })}>
      ${column.title}${isSorted && html`<${Icon} name=${order.isDescending ? "down" : "up"} />`}
    </button>
  </th>`;
}

/** The order that the user has chosen for a table. It lasts as long as the tab. */
function useOrder(label) {
  const store = useMemo(() => stored("sessionStorage", `holdfast.order.${label}`), [label]);
  return [JSON.parse(useStore(store) || "{}"), (order) => store.set(JSON.stringify(order))];
}

/** A box that scrolls sideways must be reachable by keyboard; one that does not should be no tab stop. */
function useFocusableIfScrolling() {
  const box = useRef();
  useEffect(() => {
    const element = box.current;
    if (!element) return;
    if (element.scrollWidth > element.clientWidth) element.tabIndex = 0;
    else element.removeAttribute("tabindex");
  });
  return box;
}

/** A browser takes the focus from an element that is moved, as a row is when the order changes. */
function useKeptFocus() {
  const focused = document.activeElement;
  useLayoutEffect(() => {
    if (document.activeElement === document.body) focused?.focus({ preventScroll: true });
  });
}

/** How many values stand side by side on a phone: three, unless two fill the lines better. */
function valuesPerLine(columns) {
  const narrow = columns.slice(1).filter((column) => !column.wide).length;
  return narrow === 2 || narrow === 4 ? 2 : 3;
}

/**
 * `columns` are `{title, cell(row), sort(row)?, numeric?, wide?}`; those that are false are left out. A wide column
 * takes the spare room, and a whole line on a phone. `rowKey(row)` identifies a row, so that updates keep the focus.
 * `empty` is shown if there are no rows. `label` names the table for screen readers. A caller that has only some of
 * the rows gives `ordering`, which is `[{title, isDescending}, setOrder]`, and loads the first ones in that order.
 */
export function Table({ label, columns, rows = [], rowKey, empty, ordering, pageRows = PAGE_ROWS }) {
  const ownOrdering = useOrder(label);
  const [order, setOrder] = ordering ?? ownOrdering;
  const [limit, setLimit] = useState(pageRows);
  const box = useFocusableIfScrolling();
  useKeptFocus();
  if (rows.length === 0 && empty) return empty;

  const used = columns.filter(Boolean);
  const sortColumn = used.find((column) => column.title === order.title);
  const shown = sorted(rows, sortColumn, order.isDescending).slice(0, limit);
  const cells = (row) =>
    used.map((column) => html`<td class=${cellClass(column)} data-label=${column.title}>${column.cell(row)}</td>`);
  return html`<div>
    <div class="table" ref=${box}>
      <table aria-label=${label} style=${{ "--values-per-line": valuesPerLine(used) }}>
        <thead>
          <tr>${used.map((column) => html`<${Heading} column=${column} order=${order} setOrder=${setOrder} />`)}</tr>
        </thead>
        <tbody>${shown.map((row, index) => html`<tr key=${rowKey?.(row) ?? index}>${cells(row)}</tr>`)}</tbody>
      </table>
    </div>
    ${
      rows.length > limit &&
      html`<div class="table-footer">
        <span class="muted">${format.count(limit)} of ${format.count(rows.length)}</span>
        <${Button} onClick=${() => setLimit(limit + 4 * pageRows)}>Show more<//>
      </div>`
    }
  </div>`;
}
