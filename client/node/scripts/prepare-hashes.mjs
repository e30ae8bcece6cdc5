// Has tsc compile BLAKE2b into the package. @noble/hashes is an ES module, which Jest cannot load by default.
import { cpSync } from "node:fs";

cpSync("node_modules/@noble/hashes/src", "src/generated/hashes", { recursive: true });
cpSync("node_modules/@noble/hashes/LICENSE", "dist/generated/hashes/LICENSE");
