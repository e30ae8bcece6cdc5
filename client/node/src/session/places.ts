// The place of a key in a hashed namespace: 8 bytes of BLAKE2b of its unit, followed by the key.
import { blake2b } from "../generated/hashes/blake2";
import { type Binary, toBuffer } from "../wire/protobuf";

const HASH = { dkLen: 8 };
/** A hash costs more than the rest of a call, so those of recent units are kept: a few megabytes at most. */
const CACHED_UNITS_MAX = 32_768;
const CACHED_UNIT_BYTES_MAX = 128;

export class Places {
  private readonly hashes = new Map<Binary, Binary>();

  constructor(
    readonly parts: number,
    readonly separator: Binary,
  ) {}

  of(key: Binary): Binary {
    const unit = this.unitOf(key);
    let hash = this.hashes.get(unit);
    if (hash === undefined) {
      hash = String.fromCharCode(...blake2b(toBuffer(unit), HASH));
      if (this.hashes.size >= CACHED_UNITS_MAX) this.hashes.clear();
      if (unit.length <= CACHED_UNIT_BYTES_MAX) this.hashes.set(unit, hash);
    }
    return hash + key;
  }

  private unitOf(key: Binary): Binary {
    let end = 0;
    for (let part = 0; part < this.parts; part++) {
      end = key.indexOf(this.separator, end) + 1;
      if (end === 0) break;
    }
    return end ? key.slice(0, end) : key;
  }
}
