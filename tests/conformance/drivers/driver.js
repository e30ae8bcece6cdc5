// Makes gRPC calls with grpc-js. tests/conformance/clients.py describes its arguments, input and output.
const fs = require("node:fs");
const readline = require("node:readline");
const grpc = require("@grpc/grpc-js");

const [addresses, ...files] = process.argv.slice(2);
const [ca, cert, key] = files.map((file) => fs.readFileSync(file));
const credentials = ca ? grpc.credentials.createSsl(ca, key, cert) : grpc.credentials.createInsecure();
const connect = (compression) => new grpc.Client(`ipv4:${addresses}`, credentials, {
  "grpc.service_config": JSON.stringify({ loadBalancingConfig: [{ round_robin: {} }] }),
  "grpc.default_compression_algorithm": grpc.compressionAlgorithms[compression],
  "grpc.ssl_target_name_override": "localhost", // Node.js takes no IP address as the name of a server
});
const clients = { identity: connect("identity"), gzip: connect("gzip") };
const calls = new Map();
const same = (bytes) => bytes;
const base64 = (data) => Buffer.from(data).toString("base64");
const message = (id, data) => console.log(`${id} message ${base64(data)}`);
const status = (id, { code, details, metadata }) =>
  console.log(`${id} status ${code} ${base64(details)} ${base64(metadata.get("holdfast-error-bin")[0] ?? "")}`);

readline.createInterface({ input: process.stdin }).on("line", (line) => {
  const [id, verb, ...rest] = line.split(" ");
  const [method, timeoutMs, compression, request] = rest;
  const options = () => ({ deadline: Date.now() + Number(timeoutMs) });
  const call = calls.get(id);
  if (verb === "unary") {
    clients[compression]
      .makeUnaryRequest(method, same, same, Buffer.from(request, "base64"), options(),
        (failure, response) => failure || message(id, response))
      .on("status", (ended) => status(id, ended));
  } else if (verb === "open") {
    const opened = clients[compression].makeBidiStreamRequest(method, same, same, options());
    opened.on("error", () => {}).ended = new Promise((resolve) => opened.on("status", resolve));
    calls.set(id, opened);
  } else if (verb === "send") {
    call.write(Buffer.from(rest[0], "base64"));
  } else if (verb === "close") {
    call.end();
  } else if (verb === "read") {
    call.on("data", (data) => message(id, data)).on("end", async () => status(id, await call.ended));
  } else if (verb === "cancel") {
    call.cancel();
  }
}).on("close", () => process.exit());
