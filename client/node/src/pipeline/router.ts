// Chooses the node for an attempt, and keeps the map fresh enough for that. It follows no redirects: nodes do.
import type { Failure } from "../errors";
import type { GetMapResponse__Output } from "../generated/holdfast/v1/GetMapResponse";
import type { ShardMap__Output } from "../generated/holdfast/v1/ShardMap";
import type { Link } from "../network/link";
import type { Nodes } from "../network/nodes";
import type { Session } from "../session/session";
import type { Shard } from "../session/shard-map";
import { decode, encode } from "../wire/messages";
import type { Run } from "./call";

const FETCH_EVERY_MS = 250;
const FETCH_TIMEOUT_MS = 2000;
/** These say nothing against the node for other calls. */
const NO_FAULT_OF_THE_NODE = new Set(["BUSY", "NOT_LEADER", "WRONG_SHARD", "LAGGING"]);

export class Router {
  /** Runs that wait may have a better route now. */
  hasNews = false;
  private isMapWanted = false;
  private nextFetchAt = 0;

  constructor(
    private readonly nodes: Nodes,
    private readonly session: Session,
  ) {}

  /** Returns the link for the run's next attempt, and notes the route in the run. */
  route(run: Run, now: number): Link | undefined {
    const { operation, level } = run.calls[0];
    const shard = operation.key === undefined ? undefined : this.session.map.locate(operation.key);
    run.group = shard?.group ?? 0;
    const server = shard && this.serverOf(shard, level === "LINEARIZABLE", run.failedNode, now);
    run.isDirect = server !== undefined && !run.failedNode && operation.framed !== undefined;
    if (server) return server;
    const link = this.nodes.pick(now, run.failedNode);
    // Answers on a stream name the leader, but those of unary calls do not.
    const learnsLeader = link !== undefined && operation.framed !== undefined;
    if (operation.key !== undefined && (!shard || (!shard.leader && !learnsLeader))) this.isMapWanted = true;
    return link;
  }

  updateMap(map: ShardMap__Output | null): void {
    this.session.map.update(map);
    this.nodes.discover(this.session.map.addresses);
    this.hasNews = true;
  }

  /** An answer has come from this group. leader: 0 if it names none. */
  noteGroup(group: number, leader: number): void {
    const shard = this.session.map.ofGroup(group);
    if (!shard) {
      this.isMapWanted = true;
    } else if (leader && leader !== shard.leader) {
      shard.leader = leader;
      this.hasNews = true;
    }
  }

  /** An attempt has failed for a reason that may pass. */
  noteFailure(run: Run, link: Link, { reason }: Failure, now: number): void {
    if (reason === "BUSY") return; // forwarding would only add load
    run.failedNode = link.node;
    if (reason === "LAGGING") return;
    if (!NO_FAULT_OF_THE_NODE.has(reason)) this.nodes.blame(link, reason, now);
    this.isMapWanted = true;
    const shard = this.session.map.ofGroup(run.group);
    if (shard?.leader === link.node) shard.leader = 0;
  }

  /** Fetches the map in the background, if something has shown it to be outdated. */
  fetchMapIfWanted(now: number): void {
    const link = this.isMapWanted && now >= this.nextFetchAt ? this.nodes.pick(now) : undefined;
    if (!link) return;
    this.isMapWanted = false;
    this.nextFetchAt = Infinity;
    const request = encode("GetMapRequest", { namespace: this.session.namespace });
    link.callUnary("/holdfast.v1.Placement/GetMap", request, FETCH_TIMEOUT_MS, (answer) => {
      this.nextFetchAt = now + FETCH_EVERY_MS;
      try {
        if (Buffer.isBuffer(answer)) this.updateMap(decode<GetMapResponse__Output>("GetMapResponse", answer).map);
      } catch {
        // Calls are forwarded without a map, and ask for it again.
      }
    });
  }

  private serverOf(shard: Shard, needsLeader: boolean, failedNode: number, now: number): Link | undefined {
    if (needsLeader) return shard.leader === failedNode ? undefined : this.nodes.linkTo(shard.leader);
    return this.nodes.pickHealthy(now, ({ node }) => node !== failedNode && shard.replicas.includes(node));
  }
}
