// The shards of one namespace. The map is only a hint: nodes refuse what it sends to the wrong place.
import type { ShardMap__Output } from "../generated/holdfast/v1/ShardMap";
import type { Binary } from "../wire/protobuf";
import { Places } from "./places";

export interface Shard {
  /** Its places. An empty end has no bound. */
  readonly start: Binary;
  readonly end: Binary;
  readonly group: number;
  readonly replicas: readonly number[];
  /** The id of a node. 0: not known. */
  leader: number;
}

export class ShardMap {
  /** Of the nodes with a replica, by their ids. */
  addresses = new Map<number, string>();
  highestGroup = 0;
  private epoch = 0n;
  private shards: Shard[] = [];
  private byGroup = new Map<number, Shard>();
  private places: Places | undefined;

  constructor(private readonly namespace: string) {}

  /** Takes a node's map, unless it is older than this one. */
  update(map: ShardMap__Output | null): void {
    if (!map || BigInt(map.epoch) < this.epoch) return;
    this.epoch = BigInt(map.epoch);
    const own = map.shards.filter(({ namespace }) => namespace === this.namespace);
    this.shards = own.map((shard) => ({
      start: shard.start.toString("latin1"),
      end: shard.end.toString("latin1"),
      group: Number(shard.group),
      replicas: shard.replicas.map(({ node }) => node),
      leader: shard.leader || (this.byGroup.get(Number(shard.group))?.leader ?? 0),
    }));
    this.byGroup = new Map(this.shards.map((shard) => [shard.group, shard]));
    this.highestGroup = this.shards.reduce((highest, { group }) => Math.max(highest, group), 0);
    this.addresses = new Map(own.flatMap(({ replicas }) => replicas.map(({ node, address }) => [node, address])));

    const units = own[0]?.units;
    const separator = units?.separator.toString("latin1") ?? "";
    if (!units) this.places = undefined;
    else if (units.parts !== this.places?.parts || separator !== this.places.separator) {
      this.places = new Places(units.parts, separator);
    }
  }

  clear(): void {
    this.epoch = 0n;
    this.update({ epoch: "0", shards: [] });
  }

  ofGroup(group: number): Shard | undefined {
    return this.byGroup.get(group);
  }

  placeOf(key: Binary): Binary {
    return this.places ? this.places.of(key) : key;
  }

  locate(key: Binary): Shard | undefined {
    const place = this.placeOf(key);
    let low = 0;
    let high = this.shards.length;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (this.shards[middle].start <= place) low = middle + 1;
      else high = middle;
    }
    const shard = low > 0 ? this.shards[low - 1] : undefined;
    return shard && (!shard.end || place < shard.end) ? shard : undefined;
  }
}
