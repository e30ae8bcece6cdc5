// Copies the protos into the package, and turns those that it uses itself into a module, which bundlers can follow.
import { cpSync, mkdirSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import protobuf from "protobufjs";

const PROTOS = "../../proto";
const USED = ["cache", "devices", "placement"];

rmSync("dist", { recursive: true, force: true });
cpSync(join(PROTOS, "holdfast"), "dist/proto/holdfast", { recursive: true });

const root = new protobuf.Root();
root.resolvePath = (_origin, target) => join(PROTOS, target);
root.loadSync(USED.map((name) => `holdfast/v1/${name}.proto`));

mkdirSync("src/generated", { recursive: true });
const json = JSON.stringify(root.toJSON());
writeFileSync("src/generated/schema.ts", `export const schema: string = ${JSON.stringify(json)};\n`);
