// The frame around the pages: navigation, the lock, and what is wrong with the connection.
import { ApiError } from "../core/api.js";
import { route } from "../core/router.js";
import { identity, lock, refusal, token, unlockedUntil } from "../core/session.js";
import { usePolledStatus } from "../core/status.js";
import { useStore } from "../core/store.js";
import { switchTheme, theme } from "../core/theme.js";
import {
  Button,
  Empty,
  format,
  href,
  html,
  Icon,
  Message,
  Notice,
  Page,
  Sentence,
  Text,
  useCall,
  useEffect,
  useErrorBoundary,
  useNow,
  useRef,
  useState,
} from "../kit.js";
import { UnlockDialog } from "../parts/dialog.js";
import { Login } from "./login.js";
import { PAGES, SECTIONS } from "./pages.js";

/** A finding may stand for more of its kind. */
const countOf = (findings) => format.sum(findings, (finding) => 1 + format.number(finding.more));

function Navigation({ current, findings = [], isOpen, onChoose }) {
  const grave = findings.filter((finding) => finding.severity !== "SEVERITY_NOTICE");
  const tone = grave[0]?.severity === "SEVERITY_CRITICAL" ? "bad" : "warn";
  const count = countOf(grave);
  const problems = count > 0 && html`<span class="count tone-${tone}" title="Problems">${format.count(count)}</span>`;
  const link = ({ name, label }) =>
    html`<a href=${href(name)} aria-current=${name === current ? "page" : undefined} onClick=${onChoose}>
      <${Icon} name=${name} />${label}${name === "overview" && problems}
    </a>`;
  return html`<nav class="navigation" aria-label="Pages" data-open=${isOpen}>
    <div>${SECTIONS.map(({ label, pages }) => html`${label && html`<p>${label}</p>`}${pages.map(link)}`)}</div>
  </nav>`;
}

function Lock() {
  useNow();
  const leftS = Math.ceil((useStore(unlockedUntil) - Date.now()) / 1000);
  const [isAsking, setAsking] = useState(false);
  const isOpen = leftS > 0;
  const left = `${Math.floor(leftS / 60)}:${String(leftS % 60).padStart(2, "0")}`;
  return html`
    <${Button} kind=${isOpen ? "unlocked" : undefined} icon=${isOpen ? "unlock" : "lock"}
      onClick=${isOpen ? lock : () => setAsking(true)}>${isOpen ? `Unlocked ${left}` : "Read-only"}<//>
    ${isAsking && html`<${UnlockDialog} onClose=${() => setAsking(false)} />`}
  `;
}

/** Reloads, so that nothing stays in memory that the user could see. */
function logOut() {
  token.set("");
  location.reload();
}

/** A user who is known by a certificate, or as anonymous, may also have a token. */
function Session({ who }) {
  if (token.value) return html`<${Button} kind="quiet" icon="logout" label="Log out" onClick=${logOut} />`;
  const logIn = () => refusal.set(new ApiError("unauthenticated", "Log in first."));
  return who?.enabled && html`<${Button} kind="quiet" icon="users" label="Log in" onClick=${logIn} />`;
}

/** Who answers, and whether it still does. */
function Place({ status: { data, isOld }, who }) {
  if (!data) return html`<span class="place" />`;
  return html`<span class="place muted">
    <span class="place-cluster"><${Text} value=${data.clusterId} max=${40} /> · node ${format.count(data.node)}</span>
    ${who?.user && html`<span class="place-user"><${Icon} name="users" /> <${Text} value=${who.user} max=${40} /></span>`}
    <span class="live tone-${isOld ? "bad" : "ok"}">${isOld ? "Reconnecting" : "Live"}</span>
  </span>`;
}

function Unreachable({ status: { data, error } }) {
  // Whoever uses a proxy can hardly reach the nodes, and the proxy tries the others itself.
  const nodes = error.isFromProxy ? [] : (data?.nodes ?? []);
  const others = nodes.filter((node) => node.id !== data.node && node.state === "STATE_UP");
  const link = ({ address }) => html`<a href="${location.protocol}//${address}/${location.hash}">${address}</a>`;
  return html`<${Notice} tone="bad" title=${error.message}>
    <p>What clients can do is not known. The console keeps trying.</p>
    ${others.length > 0 && html`<p class="row">Other nodes:${others.slice(0, 5).map(link)}</p>`}
  <//>`;
}

const whatToDo = () => html` <a class="nowrap" href=${href("overview")}>What to do</a>`;

/** What clients can still do, in the node's words. The overview has the details and the remedies. */
function Availability({ availability: { summary, details, callsFail }, isOverview }) {
  return html`<div class="availability">
    <${Notice} tone=${callsFail ? "bad" : "warn"} title=${summary}>
      ${isOverview ? details?.map((each) => html`<p><${Message} value=${each} /></p>`) : whatToDo()}
    <//>
  </div>`;
}

function CriticalFindings({ findings = [] }) {
  const critical = findings.filter((finding) => finding.severity === "SEVERITY_CRITICAL");
  if (critical.length === 0) return null;
  const more = countOf(critical) - 1;
  return html`<${Notice} tone="bad">
    <${Sentence} value=${critical[0].text}>
      ${more > 0 && ` And ${format.plural(more, "more critical problem")}.`}${" "}${whatToDo()}
    <//>
  <//>`;
}

/** The first words of every page while something is wrong. */
function Trouble({ status }) {
  const { data, error, isOld } = status;
  if (error?.code === "unreachable") return html`<${Unreachable} status=${status} />`;
  if (error)
    return html`<${Notice} tone="bad" title="The state of the cluster is not known"><${Sentence} value=${error.message} /><//>`;
  if (!data || isOld) return null;
  const { availability, findings } = data;
  const isOverview = route.value.page === "overview";
  return html`
    ${availability && html`<${Availability} availability=${availability} isOverview=${isOverview} />`}
    ${!isOverview && !availability?.callsFail && html`<${CriticalFindings} findings=${findings} />`}
  `;
}

/** Another cluster may take over the address. Charts, the shard map, open dialogs and the unlock are not for it. */
function useOneCluster(clusterId) {
  const first = useRef();
  first.current ??= clusterId;
  useEffect(() => {
    if (clusterId && clusterId !== first.current) location.reload();
  }, [clusterId]);
}

/** The page keeps working after an upgrade of its node, so the user chooses when to lose what was typed. */
function Upgrade({ status }) {
  const version = status?.nodes?.find((node) => node.id === status.node)?.version;
  const first = useRef();
  first.current ??= version;
  if (!version || version === first.current) return null;
  return html`<${Notice}>
    ${`The node now runs version ${version}. `}
    <button type="button" class="link" onClick=${() => location.reload()}>Load its console</button>
  <//>`;
}

/** Shows an exception of its children in their place, until `view` changes. */
function Boundary({ view, children }) {
  const [error, reset] = useErrorBoundary((thrown) => console.error(thrown));
  useEffect(() => error && reset(), [view]);
  if (!error) return children;
  return html`<${Page} title="This page has failed">
    <${Empty} icon="warn" tone="warn" title="The console has hit a bug">
      <${Sentence} value=${String(error)} />
      <${Button} icon="refresh" onClick=${() => location.reload()}>Reload<//>
    <//>
  <//>`;
}

function View({ page, params }) {
  if (PAGES.has(page)) return html`<${PAGES.get(page).component} params=${params} />`;
  return html`<${Page} title="No such page">
    <${Empty} icon="search" title="The console has no page at this address">
      <${Button} href=${href("overview")}>Open the overview<//>
    <//>
  <//>`;
}

function Frame({ isHidden }) {
  const { page, params } = useStore(route);
  const status = usePolledStatus();
  const who = useCall("Access/WhoAmI", {}, { everyMs: 30_000 }).data;
  const [isMenuOpen, setMenuOpen] = useState(false);
  const main = useRef();
  const menu = useRef();
  const isDark = useStore(theme) === "dark";
  const focusPage = () => {
    setMenuOpen(false);
    main.current.focus({ preventScroll: true });
  };
  useOneCluster(status.data?.clusterId);
  useEffect(() => identity.set(who ?? null), [who]);
  useEffect(() => {
    const arrive = () => {
      focusPage();
      scrollTo(0, 0);
    };
    addEventListener("hashchange", arrive);
    return () => removeEventListener("hashchange", arrive);
  }, []);

  const leaveMenu = (event) => {
    if (event.key !== "Escape" || !isMenuOpen) return;
    setMenuOpen(false);
    menu.current.querySelector("button").focus();
  };
  // The open menu covers the page, so it closes when the focus gets there.
  return html`<div class="frame" hidden=${isHidden} onKeyDown=${leaveMenu}>
    <header class="top">
      <button type="button" class="button skip" onClick=${focusPage}>Skip to the page</button>
      <span class="menu" ref=${menu}>
        <${Button} kind="quiet" icon="menu" label="Menu" aria-expanded=${isMenuOpen}
          onClick=${() => setMenuOpen(!isMenuOpen)} />
      </span>
      <a class="brand" href=${href("overview")}><img src="console/icon.svg" alt="" />Holdfast</a>
      <${Place} status=${status} who=${who} />
      <${Lock} />
      <${Button} kind="quiet" icon=${isDark ? "sun" : "moon"} label=${isDark ? "Light theme" : "Dark theme"}
        onClick=${switchTheme} />
      <${Session} who=${who} />
    </header>
    <${Navigation} current=${page} findings=${status.isOld ? [] : status.data?.findings}
      isOpen=${isMenuOpen} onChoose=${focusPage} />
    <main class="stack" ref=${main} tabindex="-1" onfocusin=${() => setMenuOpen(false)}>
      <${Trouble} status=${status} />
      <${Upgrade} status=${status.data} />
      <div class=${status.isOld ? "old" : undefined}>
        <${Boundary} key=${page} view=${params}><${View} page=${page} params=${params} /><//>
      </div>
    </main>
  </div>`;
}

export function App() {
  const error = useStore(refusal);
  // After a login has ended, the page stays, hidden, so that what was typed into it is not lost.
  const hasFrame = !error || identity.value !== null;
  return html`
    ${hasFrame && html`<${Boundary}><${Frame} isHidden=${Boolean(error)} /><//>`}
    ${error && html`<${Login} error=${error} />`}
  `;
}
