// Print the requests that the web page can make, as JSON: node requests.mjs PAGE_FOLDER
//
// Begins at main.js and the views, follows their imports, and works out each route from the source.
// A part that is known only at run time, such as a VM's id, is printed as {}.

import { readdirSync, readFileSync } from "node:fs";
import { dirname, join, relative } from "node:path";
import { parse } from "acorn";

const [page] = process.argv.slice(2);
const CLIENT = join(page, "parts/api.js");
const METHODS = { get: "GET", getOptional: "GET", post: "POST", upload: "PUT", download: "GET", openSocket: "GET" };
const UNKNOWN = ["{}"];
const MAX_DEPTH = 24;

const modules = new Map();
const calls = [];
const properties = [];

const isFunction = (node) => /Function/.test(node?.type);

function load(file) {
  if (modules.has(file) || file.includes("/vendor/")) return;
  const program = parse(readFileSync(file, "utf8"), { ecmaVersion: "latest", sourceType: "module", locations: true });
  modules.set(file, program);
  (function visit(node, parent) {
    const children = Object.values(node).flat().filter((child) => child?.type && child !== node.imported && child !== node.exported);
    Object.assign(node, { parent, file });
    if (node.type === "CallExpression") calls.push(node);
    if (node.type === "Property" || node.type === "PropertyDefinition") properties.push(node);
    if (node.source?.type === "Literal") load(join(dirname(file), node.source.value));
    for (const child of new Set(children)) visit(child, node);
  })(program, null);
}

/** Return what declares `name` directly in `scope`: an expression, a function, or a parameter. */
function declaration(scope, name) {
  const index = isFunction(scope) ? scope.params.findIndex((param) => (param.left ?? param).name === name) : -1;
  if (index >= 0) return { type: "Parameter", of: scope, index };
  for (const statement of Array.isArray(scope.body) ? scope.body : []) {
    const declared = statement.declaration ?? statement;
    if (declared.id?.name === name) return declared;
    const variable = declared.declarations?.find(({ id }) => id.name === name);
    if (variable) return variable.init ?? variable;
    const imported = declared.specifiers?.find(({ local }) => local.name === name)?.imported;
    const source = imported && modules.get(join(dirname(scope.file), declared.source.value));
    if (source) return declaration(source, imported.name);
  }
}

function resolve(node) {
  for (let scope = node.type === "Identifier" && node.parent; scope; scope = scope.parent) {
    const found = declaration(scope, node.name);
    if (found) return found;
  }
}

const concatenate = (lists) => lists.reduce((heads, tails) => [...new Set(heads.flatMap((head) => tails.map((tail) => head + tail)))]);

/** Return the texts that `node` can have. `given` maps functions to the call that is being followed. */
function texts(node, given, depth = 0) {
  if (!node || depth > MAX_DEPTH) return UNKNOWN;
  const of = (inner, bound = given) => texts(inner, bound, depth + 1);
  switch (node.type) {
    case "Literal":
      return [String(node.value)];
    case "TemplateLiteral":
      return concatenate(node.quasis.flatMap((quasi, n) => [[quasi.value.cooked], quasi.tail ? [""] : of(node.expressions[n])]));
    case "TaggedTemplateExpression":
      return of(node.quasi);
    case "BinaryExpression":
      return concatenate([of(node.left), of(node.right)]);
    case "LogicalExpression":
      return [...of(node.left), ...of(node.right)];
    case "ConditionalExpression":
      return [...of(node.consequent), ...of(node.alternate)];
    case "Identifier":
      return of(resolve(node));
    case "Parameter": {
      const callers = given.has(node.of) ? [given.get(node.of)] : calls.filter((call) => call.target === node.of);
      return callers.length ? callers.flatMap((call) => of(call.arguments[node.index] ?? node.of.params[node.index].right)) : UNKNOWN;
    }
    case "MemberExpression": {
      const fields = node.object.type === "ThisExpression" ? properties.filter((one) => one.file === node.file && one.key.name === node.property.name) : [];
      return fields.length ? fields.flatMap((one) => of(one.value)) : UNKNOWN;
    }
    case "CallExpression":
      if (node.callee.property?.name === "toLowerCase") return of(node.callee.object).map((text) => text.toLowerCase());
      return isFunction(node.target) ? of(node.target.body, new Map([...given, [node.target, node]])) : UNKNOWN;
    default:
      return UNKNOWN;
  }
}

/** Return each way into the function whose parameter is the method, so that no method meets another caller's route. */
function callersOf(method) {
  const parameter = method && resolve(method);
  if (parameter?.type !== "Parameter") return [new Map()];
  return calls.filter((call) => call.target === parameter.of).map((call) => new Map([[parameter.of, call]]));
}

load(join(page, "main.js"));
for (const view of readdirSync(join(page, "views"))) load(join(page, "views", view));
for (const call of calls) call.target = resolve(call.callee);

const requests = calls.flatMap((call) => {
  if (call.file === CLIENT || call.target?.file !== CLIENT) return [];
  const name = (call.target.id ?? call.target.parent.id)?.name;
  const takesMethod = name === "call" || name === "prepare";
  if (!takesMethod && !METHODS[name]) return [];
  const [method, route] = takesMethod ? call.arguments : [null, ...call.arguments];
  const where = `${relative(page, call.file)}:${call.loc.start.line}`;
  return callersOf(method).flatMap((given) =>
    (method ? texts(method, given) : [METHODS[name]]).flatMap((verb) => [...new Set(texts(route, given))].map((text) => [where, verb, text])),
  );
});
console.log(JSON.stringify(requests));
