// Every kind of call. Usage: node first.js [HOST:PORT,HOST:PORT,...]
"use strict";
const { Holdfast, why } = require("./holdfast.js");

async function main() {
  const client = await Holdfast.connect(process.argv[2] ?? "127.0.0.1:7400,127.0.0.1:7401,127.0.0.1:7402");
  const key = { keyText: "device/17/mode" };

  const put = await client.call("Put", { key, put: { value: Buffer.from("eco"), ttlMs: 3_600_000 } });
  console.log("put");

  for (const [name, read] of Object.entries({
    linearizable: {}, // sees every acknowledged write
    session: { get: { level: "LEVEL_SESSION" }, token: put.header.token }, // sees at least that put
    bounded: { get: { level: "LEVEL_BOUNDED", boundMs: 2000, orLinearizable: true } }, // at most 2 s old
    any: { get: { level: "LEVEL_ANY" } }, // what the node has
  })) {
    const { found, item } = await client.call("Get", { key, ...read });
    console.log(name, found ? item.value.toString() : "no such key");
  }

  const rows = [{ keyText: "device/18/mode", valueText: "on" }, { keyText: "device/19/mode", valueText: "off" }];
  const puts = await client.call("PutMany", { rows });
  const gets = await client.call("GetMany", { keysText: ["device/18/mode", "device/19/mode"], text: true });
  console.log("many", gets.results[1].valueText, "failed", puts.failed + gets.failed); // each row can fail alone

  const { result } = await client.call("Txn", {
    txnText: {
      compares: [{ keyText: "device/17/mode", exists: true }],
      then: [
        { keyText: "device/17/mode", valueText: "max" },
        { keyText: "device/17/changes", increment: { by: 1 } },
      ],
    },
  });
  console.log("txn", result.succeeded, BigInt(result.results[1].number) > 0n);

  try {
    await client.call("CompareAndSet", { key, compareAndSet: { revision: 1, value: Buffer.from("off") } });
  } catch (error) {
    const { reason, outcome } = why(error);
    console.log("refused", reason, outcome);
  }
  client.close();
}

main();
