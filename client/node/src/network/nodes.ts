// Keeps a link to each address of each endpoint, and to each other node in the map. No call waits for the latter.
//
// Invariants:
// - All usable links lead to one incarnation of one cluster.
// - Only `maintain` connects, so an idle client does nothing.
import { lookup } from "node:dns/promises";
import { isIP } from "node:net";
import { performance } from "node:perf_hooks";
import { type Address, formatAddress, parseEndpoint } from "../endpoints";
import { CLOSED, type Failure, type Reason, refusal } from "../errors";
import { refusalOfLevel } from "../floor";
import type { Welcome__Output } from "../generated/holdfast/v1/Welcome";
import { mayPass } from "../pipeline/attempts";
import type { Settings } from "../settings";
import type { Origin } from "../wire/messages";
import { clusterOfName, clusterToFollow, type Found, isSameCluster } from "./following";
import { Link, type LinkListener } from "./link";
import { Liveness } from "./liveness";

const RECONNECT_MS = 25;
const RECONNECT_MS_MAX = { withOtherNodes: 2000, withoutNodes: 250 };
const LOOKUP_EVERY_MS = { healthy: 30_000, failingEndpoint: 1000, failingInMap: 10_000 };
/** A link that has lasted so long is replaced immediately. */
const STABLE_MS = 1000;
const AVOID_MS = 3000;
/** The least age of a link that is replaced in the hope of another node. */
const REBALANCE_MS = 2000;
const READ_TOKEN_EVERY_MS = 1000;

export interface NodesListener extends LinkListener {
  /** The first node has answered, or the cluster was created again. Comes before `onWelcome`. */
  onNewCluster(origin: Origin): void;
}

/** An endpoint, or an address from the map. */
class Host {
  peers: Peer[];
  lookedUpAt = -Infinity;
  wasLookedUp = false;

  /** node: the id that the map has for it. Undefined: it is an endpoint. */
  constructor(
    readonly address: Address,
    readonly node?: number,
  ) {
    this.peers = isIP(address.host) ? [new Peer(address.host)] : [];
  }

  /** What the latest attempts to connect have found. Until there is one, the host counts for the client's cluster. */
  cluster(own: Origin): Found {
    if (!this.peers.length && !this.wasLookedUp) return own;
    const addresses = this.peers.map(({ wasTried, found }) => (wasTried ? found : own));
    return clusterOfName(own, addresses);
  }
}

/** One IP address of a host. */
class Peer {
  readonly liveness = new Liveness();
  link: Link | undefined;
  failures = 0;
  leftAt = -Infinity;
  problem = "no answer yet";
  /** Whether the latest hello got a final answer. */
  isRejected = false;
  wasTried = false;
  /** By the latest attempt to connect. */
  found: Found;

  constructor(readonly ip: string) {}
}

export class Nodes {
  usable: Link[] = [];
  /** The client's cluster. Undefined: no node has answered yet. */
  origin: Origin | undefined;
  private readonly endpoints: Host[];
  /** By their addresses as the map has them. */
  private readonly discovered = new Map<string, Host>();
  private ownAddresses: ReadonlyMap<number, string> = new Map();
  /** All that have not ended. */
  private readonly links = new Set<Link>();
  /** When the client has last lost a usable link. */
  private disconnectedAt = 0;
  /** The latest final answer of an endpoint to a hello, such as UNAUTHENTICATED. */
  private rejection: { failure: Failure; askedAt: number } | undefined;
  private turn = Math.floor(Math.random() * 1000);
  private tokenReadAt = 0;
  private isClosed = false;

  constructor(
    private readonly settings: Settings,
    private readonly sessionId: Buffer,
    private readonly listener: NodesListener,
  ) {
    this.endpoints = settings.endpoints.map((endpoint) => new Host(endpoint));
  }

  linkTo(node: number): Link | undefined {
    return this.usable.find((link) => link.node === node && link.isUsable);
  }

  /** The next in turn of the links that are accepted and have not failed lately. */
  pickHealthy(now: number, accepts: (link: Link) => boolean): Link | undefined {
    const candidates = this.usable.filter((link) => link.isUsable && link.avoidedUntil <= now && accepts(link));
    return candidates.length ? candidates[this.turn++ % candidates.length] : undefined;
  }

  /** A link for a call that any node takes. It leads to the node `failed` only if there is no other. */
  pick(now: number, failed = 0): Link | undefined {
    const healthy = this.pickHealthy(now, (link) => link.node !== failed);
    if (healthy) return healthy;
    const byFailure = this.usable.filter((link) => link.isUsable).sort((a, b) => a.avoidedUntil - b.avoidedUntil);
    return byFailure.find((link) => link.node !== failed) ?? byFailure[0];
  }

  /**
   * Makes calls prefer other nodes. If the only node lacks a majority, a load balancer may lead to a better one, but
   * only with a new connection.
   */
  blame(link: Link, reason: Reason, now: number): void {
    link.avoidedUntil = now + AVOID_MS;
    if (reason !== "NO_QUORUM") return;
    const isOnlyNode = this.usable.every((other) => other.node === link.node);
    const mayBeBalanced = this.ownAddresses.get(link.node) !== link.address;
    const isDue = now - link.openedAt >= REBALANCE_MS;
    if (isOnlyNode && mayBeBalanced && isDue) link.retire();
  }

  hasNewerToken(link: Link): boolean {
    return link.authorization !== this.settings.authorization();
  }

  /** Why a call that began at this time cannot get a link, if waiting would not help. */
  rejectionSince(began: number): Failure | undefined {
    const applies = !this.usable.length && this.rejection && this.rejection.askedAt >= began;
    return applies ? this.rejection?.failure : undefined;
  }

  /** Says why there is no usable link. */
  unreachable(): Failure {
    const problems = this.endpoints.flatMap(({ address, peers }) => {
      const name = formatAddress(address);
      return peers.length ? peers.map(({ problem }) => `${name}: ${problem}`) : `${name} does not resolve`;
    });
    return refusal("DEADLINE", `no node answers: ${problems.join("; ")}`);
  }

  /** Takes the addresses of the nodes in the map. */
  discover(addresses: ReadonlyMap<number, string>): void {
    this.ownAddresses = addresses;
    for (const [text, host] of this.discovered) {
      if (addresses.get(host.node ?? 0) === text) continue;
      this.discovered.delete(text);
      this.setPeers(host, []);
    }
    for (const [node, text] of addresses) {
      const address = parseEndpoint(text);
      if (address && !this.hostAt(text)) this.discovered.set(text, new Host(address, node));
    }
  }

  /** Resolves names, connects, and replaces the streams whose API token has been replaced. */
  maintain(now: number): void {
    if (this.isClosed) return;
    if (now - this.tokenReadAt >= READ_TOKEN_EVERY_MS) {
      this.tokenReadAt = now;
      for (const link of this.usable) if (this.hasNewerToken(link)) link.retire();
    }
    for (const host of this.endpoints) this.maintainHost(host, now);
    for (const host of this.discovered.values()) {
      if (!this.linkTo(host.node ?? 0)) this.maintainHost(host, now);
    }
  }

  checkLiveness(elapsedMs: number): void {
    for (const link of this.links) link.check(elapsedMs);
  }

  /** Lets the links answer what was sent, and opens no others. */
  close(): void {
    this.isClosed = true;
    for (const link of this.links) link.retire();
  }

  /** Ends the links without waiting for answers. */
  disconnect(): void {
    for (const link of this.links) link.end(CLOSED);
  }

  private hostAt(address: string): Host | undefined {
    return this.discovered.get(address) ?? this.endpoints.find((host) => formatAddress(host.address) === address);
  }

  private maintainHost(host: Host, now: number): void {
    const longestPauseMs = RECONNECT_MS_MAX[this.usable.length ? "withOtherNodes" : "withoutNodes"];
    for (const peer of host.peers) {
      const pauseMs = peer.failures && Math.min(longestPauseMs, RECONNECT_MS * 2 ** peer.failures);
      if (!peer.link && now - peer.leftAt >= pauseMs) this.connect(host, peer);
    }
    const isHealthy = host.peers.length > 0 && host.peers.every(({ link }) => link?.isUsable);
    const failing = host.node === undefined ? "failingEndpoint" : "failingInMap";
    const isDue = now - host.lookedUpAt >= LOOKUP_EVERY_MS[isHealthy ? "healthy" : failing];
    if (isDue && !isIP(host.address.host)) void this.resolve(host);
  }

  private async resolve(host: Host): Promise<void> {
    host.lookedUpAt = Infinity; // one lookup at a time
    const found = await lookup(host.address.host, { all: true }).catch(() => []);
    host.lookedUpAt = performance.now();
    host.wasLookedUp = true;
    if (!found.length) return; // known addresses outlast a failure of DNS
    const ips = [...new Set(found.map(({ address }) => address))];
    const peers = ips.map((ip) => host.peers.find((peer) => peer.ip === ip) ?? new Peer(ip));
    this.setPeers(host, peers);
    if (!this.listener.isClientIdle()) this.maintain(host.lookedUpAt);
  }

  private setPeers(host: Host, peers: Peer[]): void {
    const dropped = host.peers.filter((peer) => !peers.includes(peer));
    host.peers = peers;
    for (const peer of dropped) peer.link?.retire();
  }

  private connect(host: Host, peer: Peer): void {
    const { listener } = this;
    let found: Found;
    const noteAttempt = () => Object.assign(peer, { wasTried: true, found });
    peer.link = new Link({ ...host.address, ip: peer.ip }, this.settings, this.sessionId, peer.liveness, {
      onWelcome: (link, welcome) => {
        peer.isRejected = false;
        found = { clusterId: welcome.clusterId, incarnation: welcome.incarnation };
        noteAttempt();
        this.admit(host, link, found, welcome);
      },
      onAnswers: (link, answers) => listener.onAnswers(link, answers),
      onStored: (stored) => listener.onStored(stored),
      onThrottled: () => listener.onThrottled(),
      onRetired: (link) => {
        this.detach(peer, link);
        listener.onRetired(link);
      },
      onEnded: (link, failure) => {
        this.detach(peer, link);
        this.links.delete(link);
        if (!found) noteAttempt();
        peer.problem = failure.message;
        peer.isRejected = host.node === undefined && !link.node && !mayPass(failure.reason);
        // A node's refusal holds for the cluster, but a proxy speaks only for its own address.
        const isFinal = failure.outcome === "REFUSED" || this.areAllEndpointsRejected();
        if (peer.isRejected && isFinal) this.rejection = { failure, askedAt: link.openedAt };
        listener.onEnded(link, failure);
      },
      isClientIdle: () => listener.isClientIdle(),
    });
    this.links.add(peer.link);
  }

  private detach(peer: Peer, link: Link): void {
    if (peer.link !== link) return;
    peer.link = undefined;
    peer.leftAt = performance.now();
    const wasUsable = this.usable.includes(link);
    if (wasUsable) this.disconnectedAt = peer.leftAt;
    const wasStable = wasUsable && peer.leftAt - link.openedAt >= STABLE_MS;
    peer.failures = wasStable ? 0 : peer.failures + 1;
    this.usable = this.usable.filter((other) => other !== link);
  }

  private areAllEndpointsRejected(): boolean {
    return this.endpoints.every(({ peers }) => peers.length && peers.every((peer) => peer.isRejected));
  }

  private admit(host: Host, link: Link, origin: Origin, welcome: Welcome__Output): void {
    const isNewCluster = !isSameCluster(this.origin, origin);
    if (isNewCluster && (host.node !== undefined || !this.shouldFollow(origin))) {
      link.end(refusal("STOPPED", `it is of cluster ${origin.clusterId}, incarnation ${origin.incarnation}`));
      return;
    }
    const tooOld = refusalOfLevel(link.address, welcome.featureLevel);
    if (tooOld) {
      this.rejection = { failure: tooOld, askedAt: link.openedAt };
      link.end(tooOld);
      return;
    }
    if (isNewCluster) {
      this.origin = origin;
      for (const other of this.links) {
        const isOfFormerCluster = other !== link && other.state !== "connecting";
        if (isOfFormerCluster) other.end(refusal("STOPPED", "the cluster was created again"));
      }
      this.listener.onNewCluster(origin);
    }
    this.rejection = undefined;
    this.usable = [...this.usable, link];
    this.listener.onWelcome(link, welcome);
  }

  /** Whether the cluster at an endpoint is the client's first, or has replaced its own. */
  private shouldFollow(other: Origin): boolean {
    const own = this.origin;
    if (!own) return true;
    const endpoints = this.endpoints.map((host) => host.cluster(own));
    const learned = [...this.ownAddresses.values()].flatMap((address) => this.hostAt(address) ?? []);
    const inMap = learned.map((host) => host.cluster(own));
    const silentMs = this.usable.length ? 0 : performance.now() - this.disconnectedAt;
    return isSameCluster(clusterToFollow(own, endpoints, inMap, silentMs), other);
  }
}
