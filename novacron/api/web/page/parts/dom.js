// DOM construction and patching. Markup is never parsed, so text cannot inject HTML.

const SVG = new Set(["svg", "path"]);
const HANDLERS = ["onclick", "oninput", "onchange", "onsubmit", "onpointermove", "onpointerleave", "onkeydown", "onblur"];

const isPresent = (value) => value != null && value !== false;

// A page of a list has thousands of elements, and `flat(Infinity)` is slow.
function flattenChildren(children, found = []) {
  if (Array.isArray(children)) for (const child of children) flattenChildren(child, found);
  else if (isPresent(children) && children !== "") found.push(children);
  return found;
}

/** Create an element. `key` identifies it among its siblings across renders. */
export function h(tag, attributes, ...children) {
  const element = SVG.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name === "key" || HANDLERS.includes(name)) element[name] = value;
    else if (isPresent(value)) applyAttribute(element, name, value === true ? "" : value);
  }
  element.append(...flattenChildren(children));
  if (isPresent(attributes["data-value"])) showValue(element);
  return element;
}

/** Make a control show its `data-value`. Once the user has operated it, it ignores `value` and `selected`. */
function showValue(control) {
  if (control.value !== control.dataset.value) control.value = control.dataset.value;
}

function applyAttribute(element, name, value) {
  // The Content Security Policy allows styles through the CSSOM, but not as attributes.
  if (name === "style") element.style.cssText = value;
  else element.setAttribute(name, value);
}

/** Patch `parent` to contain `children`, preserving focus, selection and input. */
export function update(parent, children) {
  const spare = childrenOf(parent);
  const wanted = flattenChildren(children).map((child) => {
    const fresh = child instanceof Node ? child : new Text(child);
    const at = spare.findIndex((old) => old.key === fresh.key && old.nodeName === fresh.nodeName);
    return at < 0 ? fresh : patchNode(spare.splice(at, 1)[0], fresh);
  });
  for (const old of spare) old.remove();
  let next = parent.firstChild;
  for (const node of wanted) {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
}

function childrenOf(parent) {
  const children = [];
  for (let child = parent.firstChild; child; child = child.nextSibling) children.push(child);
  return children;
}

function patchNode(old, fresh) {
  if (old instanceof Text) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return old;
  }
  // What the user has opened or closed stays so. A view that must decide anew changes the key.
  if (old.localName === "details") fresh.open = old.open;
  for (const name of old.getAttributeNames()) {
    // table-fit.js measures the layout of a table.
    if (!fresh.hasAttribute(name) && name !== "data-layout") old.removeAttribute(name);
  }
  for (const name of fresh.getAttributeNames()) {
    const value = fresh.getAttribute(name);
    if (old.getAttribute(name) !== value) applyAttribute(old, name, value);
  }
  for (const name of HANDLERS) if (old[name] !== fresh[name]) old[name] = fresh[name];
  if (old.type === "checkbox") old.checked = fresh.checked;
  // Custom elements manage their own children.
  if (!old.localName.includes("-")) update(old, childrenOf(fresh));
  if (old.hasAttribute("data-value")) showValue(old);
  return old;
}

/** Render the view again from the data already loaded. */
export const redraw = () => dispatchEvent(new Event("redraw"));

/** Reload the view's data from the node. */
export const refresh = () => dispatchEvent(new Event("refresh"));
