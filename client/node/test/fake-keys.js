// Lets a fake node keep keys, for tests that are about sequences of calls. Nothing expires.
const { connect } = require("..");
const { failed, start } = require("./fake-node");

const ABSENT = Buffer.from("\0holdfast:absent");
const LOADING = Buffer.from("\0holdfast:loading");

class FakeKeys extends Map {
  revision = 0;
  /** While it is set, frames wait here. */
  held = undefined;

  write(key, value, ttlMs) {
    this.set(`${key}`, { key: Buffer.from(key), value, ttlMs, revision: ++this.revision });
    return { revision: this.revision };
  }

  apply({ key, put, delete: removal, txn }) {
    if (txn) return this.touch(txn);
    const { value, revision = 0, ttlMs } = this.get(`${key}`) ?? {};
    const write = put ?? removal;
    if (!write) return { value, revision, ttlMs };
    if (Object.hasOwn(write, "ifRevision") && write.ifRevision !== revision) {
      return { ...failed("CONDITION_FAILED"), revision };
    }
    if (put) return this.write(key, put.value, put.ttlMs);
    return { deleted: Number(this.delete(`${key}`)), value: removal.returnPrevious ? value : undefined };
  }

  touch({ compares: [{ key, revision }], then: [{ touch }] }) {
    const succeeded = this.get(`${key}`)?.revision === revision;
    if (succeeded) this.get(`${key}`).ttlMs = touch.ttlMs;
    return { txn: { succeeded } };
  }

  Load({ key: { key }, rejectedRevision }) {
    const { value, revision } = this.get(`${key}`) ?? {};
    if (value?.equals(ABSENT)) return { state: "STATE_ABSENT", revision };
    if (value?.[0] && revision !== rejectedRevision) return { state: "STATE_VALUE", value, revision };
    return { state: "STATE_LOAD", ticket: `${this.write(key, LOADING, 3000).revision}` };
  }

  Fill({ key: { key }, ticket, value, absent, giveUp, renew, ttlMs }) {
    if (`${this.get(`${key}`)?.revision}` !== ticket) return {};
    if (giveUp) this.delete(`${key}`);
    else if (!renew) this.write(key, absent ? ABSENT : value, ttlMs);
    return { stored: !giveUp };
  }

  Scan({ scan }) {
    return { page: { items: [...this.values()].filter(({ key }) => `${key}`.startsWith(scan.range.prefix)) } };
  }

  release() {
    for (const frame of this.held.splice(0)) this.answer(frame);
    this.held = undefined;
  }

  answer(frame) {
    frame.answer(frame.operations.map((operation) => this.apply(operation)));
  }
}

/** Also returns `other`, a second client that stands for another process. */
async function startWithKeys(context, options) {
  const started = await start(context, options);
  const { node } = started;
  const stored = new FakeKeys();
  node.frames.serve((frame) => (stored.held ? stored.held.push(frame) : stored.answer(frame)));
  node.calls.serve(({ method, request, respond }) => respond(null, stored[method]?.(request) ?? {}));
  const logger = { debug() {}, info() {}, warn() {}, error() {} };
  const other = connect({ endpoints: node.address, namespace: "shop", outageTimeoutMs: 60_000, logger });
  context.after(() => other.close());
  return { ...started, stored, other };
}

module.exports = { ABSENT, startWithKeys };
