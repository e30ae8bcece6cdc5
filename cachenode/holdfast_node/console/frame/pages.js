// The pages, as the navigation lists them. `name` is the page's part of the address, and the name of its icon.
import { DevicesPage } from "../pages/devices.js";
import { EventsPage } from "../pages/events.js";
import { GroupsPage } from "../pages/groups.js";
import { JobsPage } from "../pages/jobs.js";
import { KeysPage } from "../pages/keys.js";
import { NamespacesPage } from "../pages/namespaces.js";
import { NodesPage } from "../pages/nodes.js";
import { OverviewPage } from "../pages/overview.js";
import { PlansPage } from "../pages/plans.js";
import { RolloutsPage } from "../pages/rollouts.js";
import { ShardsPage } from "../pages/shards.js";
import { SlowPage } from "../pages/slow.js";
import { UsersPage } from "../pages/users.js";

export const SECTIONS = [
  { pages: [{ name: "overview", label: "Overview", component: OverviewPage }] },
  {
    label: "Fleet",
    pages: [
      { name: "devices", label: "Devices", component: DevicesPage },
      { name: "groups", label: "Groups", component: GroupsPage },
      { name: "rollouts", label: "Rollouts", component: RolloutsPage },
    ],
  },
  {
    label: "Data",
    pages: [
      { name: "namespaces", label: "Namespaces", component: NamespacesPage },
      { name: "keys", label: "Keys", component: KeysPage },
      { name: "jobs", label: "Jobs", component: JobsPage },
    ],
  },
  {
    label: "Cluster",
    pages: [
      { name: "nodes", label: "Nodes", component: NodesPage },
      { name: "events", label: "Events", component: EventsPage },
      { name: "shards", label: "Shards", component: ShardsPage },
      { name: "plans", label: "Plans", component: PlansPage },
      { name: "slow", label: "Slow operations", component: SlowPage },
      { name: "users", label: "Users", component: UsersPage },
    ],
  },
];

export const PAGES = new Map(SECTIONS.flatMap((section) => section.pages).map((page) => [page.name, page]));
