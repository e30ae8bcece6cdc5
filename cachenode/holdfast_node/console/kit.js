// Everything that a page may use.
export { ApiError, call, change, randomId, refused } from "./core/api.js";
export { base64Of, bytesOf, decode, textOf } from "./core/bytes.js";
export * as format from "./core/format.js";
export * from "./core/html.js";
export { useAction, useCall, useHistory, useLastHour, useNow, usePoll } from "./core/live.js";
export { go, href, setParams } from "./core/router.js";
export { useSession } from "./core/session.js";
export { ratesOf, useDetailedStatus, useStatus } from "./core/status.js";
export { Bar, Progress, Ring } from "./parts/bars.js";
export { Chart } from "./parts/chart.js";
export { Button, Checkbox, Choice, Field, Form, Select } from "./parts/controls.js";
export { Command, Commands, Copy } from "./parts/copy.js";
export { ChangeButton, Confirm, Dialog } from "./parts/dialog.js";
export { Icon } from "./parts/icons.js";
export { Badge, Card, Facts, Page, Stat, Stats, Tabs } from "./parts/layout.js";
export { Empty, Failure, Loaded, Loading, Notice } from "./parts/states.js";
export { sorted, Table } from "./parts/table.js";
export { Message, plain, Sentence, Text, Time } from "./parts/text.js";
