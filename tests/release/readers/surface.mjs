// Prints the exports of the built npm package in the current folder as JSON, as TypeScript's checker sees them.
//
// A type is the list of what it may be, with the members of all its variants. So a union may grow, and an alias may be
// renamed unless it is exported. What callers pass says whether it is `required`, and what they get whether it is
// `always` there.
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { resolve } from "node:path";

const require = createRequire(resolve("package.json"));
const { API, SymbolFlags, TypeFlags } = await import(require.resolve("typescript/sync"));

const CONTAINERS = ["Array", "ReadonlyArray", "Iterable", "Promise", "AsyncGenerator"];
const [PASSED, RETURNED, DECLARED] = ["required", "always", ""];

const manifest = JSON.parse(readFileSync("package.json"));
const api = new API();
const { options } = api.parseConfigFile(resolve("tsconfig.json"));
// The name under which programs import an entry point -> the file with its types.
const entries = { [manifest.name]: manifest.types };
for (const [name, [file]] of Object.entries(manifest.typesVersions?.["*"] ?? {})) {
  entries[`${manifest.name}/${name}`] = file;
}
const program = api.createProgram(
  Object.values(entries).map((file) => resolve(file)),
  options,
);
const { checker } = program.getProject();

function isOurs(symbol) {
  return symbol.declarations.some(({ path }) => !path.includes("/node_modules/"));
}

function isAbsent(type) {
  return Boolean(type.flags & (TypeFlags.Undefined | TypeFlags.Never));
}

/** Whether its members describe it. Classes and the types of libraries have names. */
function isStructure(type) {
  if (type.isIntersectionType()) return true;
  if (!type.isObjectType() || checker.isTupleType(type)) return false;
  const symbol = type.getSymbol();
  return isOurs(symbol) && !(symbol.flags & SymbolFlags.Class);
}

/** types: the value has one of them. role: PASSED, RETURNED or DECLARED. */
function describeTypes(types, role) {
  const all = types.flatMap((type) => (type.isUnionType() ? type.getTypes() : [type]));
  const variants = all.filter((type) => !isAbsent(type));
  const structures = variants.filter(isStructure);
  const found = {};
  if (role && variants.length === all.length) found[role] = true;
  const names = new Set();
  for (const type of variants.filter((variant) => !isStructure(variant))) {
    if (checker.isTupleType(type)) {
      found.tuple = describeElements(type, role);
      continue;
    }
    const name = type.isObjectType() ? type.getSymbol().name : checker.typeToString(type);
    if (CONTAINERS.includes(name)) found[name] = describeContent(type, role);
    else names.add(name);
  }
  if (names.size) found.types = [...names].sort();
  if (structures.length) found.members = describeMembers(structures, role);
  return found;
}

function describeContent(container, role) {
  const [content] = checker.getTypeArguments(container);
  const found = describeTypes([content], role);
  delete found.required; // a parameter may come to take a container too
  return found;
}

function describeElements(tuple, role) {
  return { ...checker.getTypeArguments(tuple).map((type) => describeTypes([type], role)) };
}

function describeMembers(structures, role) {
  const properties = structures.flatMap((type) => checker.getPropertiesOfType(type)).filter(isOurs);
  const names = new Set(properties.map(({ name }) => name).filter((name) => !name.includes("#")));
  const found = {};
  for (const name of [...names].sort()) {
    const types = structures.map((type) => checker.getTypeOfPropertyOfType(type, name) ?? checker.getUndefinedType());
    const [signature] = types[0].getCallSignatures();
    found[name] = signature ? describeCall(signature) : describeTypes(types, role);
  }
  return found;
}

function describeCall(signature) {
  const parameters = signature.getParameters().map((symbol) => checker.getTypeOfSymbol(symbol));
  // The package declares its options as `...options: [Options?]`.
  if (signature.hasRestParameter && checker.isTupleType(parameters.at(-1))) {
    parameters.push(...checker.getTypeArguments(parameters.pop()));
  }
  return {
    arguments: parameters.map((type) => describeTypes([type], PASSED)),
    result: describeTypes([signature.getReturnType()], RETURNED),
  };
}

function describeExport(exported) {
  const symbol = exported.flags & SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
  if (!(symbol.flags & SymbolFlags.Value)) return describeTypes([checker.getDeclaredTypeOfSymbol(symbol)], DECLARED);
  const type = checker.getTypeOfSymbol(symbol);
  if (symbol.flags & SymbolFlags.Function) return describeCall(type.getCallSignatures()[0]);
  if (!(symbol.flags & SymbolFlags.Class)) return describeTypes([type], RETURNED);
  const instance = checker.getDeclaredTypeOfSymbol(symbol);
  return {
    bases: checker.getBaseTypes(instance).map((base) => base.getSymbol().name),
    arguments: describeCall(type.getConstructSignatures()[0]).arguments,
    members: describeMembers([instance], RETURNED),
  };
}

function describeEntry(file) {
  const entry = checker.getSymbolAtLocation(program.getSourceFile(resolve(file)));
  const declared = checker.getExportsOfModule(entry).map((symbol) => [symbol.name, describeExport(symbol)]);
  return Object.fromEntries(declared.sort(([one], [other]) => one.localeCompare(other, "en")));
}

const surface = {};
for (const [name, file] of Object.entries(entries)) {
  surface[name] = describeEntry(file);
  // By its name, so that the manifest's `exports` must lead to it.
  const exported = Object.keys(require(name)).sort();
  surface[name === manifest.name ? "exported at run time" : `exported at run time by ${name}`] = exported;
}
console.log(JSON.stringify(surface));
api.close();
