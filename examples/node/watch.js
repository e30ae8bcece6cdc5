// Prints the keys with a prefix and every change. Usage: node watch.js HOST:PORT,... PREFIX
"use strict";
const { Holdfast } = require("./holdfast.js");

async function main() {
  const client = await Holdfast.connect(process.argv[2]);
  for await (const { startOver, events } of client.watch({ prefix: process.argv[3] })) {
    if (startOver) console.log("start over");
    for (const { kind, keyText, valueText } of events) console.log(kind, keyText, valueText ?? "");
  }
}

main();
