// The console password of a cloud image's default user. It goes into the user data, which the VM's
// record, backups and exports keep, so only its hash leaves the browser. Windows needs the password
// itself, which the node encrypts, and removes after the first boot.

import { field, pair } from "./forms.js";

const ALPHABET = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
const ROUNDS = 5000;
const SALT_LENGTH = 16;
const MAX_LENGTH = 64;

const sha512 = async (...parts) => [...new Uint8Array(await crypto.subtle.digest("SHA-512", Uint8Array.from(parts.flat())))];
const stretched = (bytes, length) => Array.from({ length }, (_, n) => bytes[n % bytes.length]);
const encoded = (number, length) => Array.from({ length }, (_, n) => ALPHABET[(number >> (6 * n)) & 63]).join("");

/** Return the SHA-512 form of crypt(3), which every Linux and BSD knows: https://www.akkadia.org/drepper/SHA-crypt.txt */
export async function shaCrypt(password, saltText) {
  const [key, salt] = [password, saltText].map((text) => [...new TextEncoder().encode(text)]);
  const alternate = await sha512(key, salt, key);
  const byBit = [...key.length.toString(2)].reverse().flatMap((bit) => (bit === "1" ? alternate : key));
  let hash = await sha512(key, salt, stretched(alternate, key.length), byBit);
  const p = stretched(await sha512(stretched(key, key.length ** 2)), key.length);
  const s = stretched(await sha512(stretched(salt, salt.length * (16 + hash[0]))), salt.length);
  for (let n = 0; n < ROUNDS; n++) hash = await sha512(n % 2 ? p : hash, n % 3 ? s : [], n % 7 ? p : [], n % 2 ? hash : p);
  const byte = (group, place) => hash[group + 21 * ((group + place) % 3)];
  const groups = Array.from({ length: 21 }, (_, n) => encoded((byte(n, 0) << 16) | (byte(n, 1) << 8) | byte(n, 2), 4));
  return `$6$${saltText}$${groups.join("")}${encoded(hash[63], 2)}`;
}

export function passwordFields() {
  const secret = { type: "password", verbatim: true, autocomplete: "new-password" };
  return pair(
    field("Console password", "password", { ...secret, hint: "For a cloud image's default user, such as debian, or Admin in Windows" }),
    field("Repeat it", "repeated", secret),
  );
}

/** The field for the password of a Windows guest that is set up anew. */
export const windowsPasswordField = (hint) => field("Password", "password", { type: "password", verbatim: true, autocomplete: "new-password", hint });

const invalid = (name, message) => Object.assign(new Error(message), { errors: [{ where: `body.${name}`, message }] });

/** Return a new VM's request with the values of `passwordFields` turned into user data, unless it is for Windows. */
export async function withPasswordInUserData({ password, repeated, ...request }) {
  if (password !== repeated) throw invalid("repeated", "the two passwords differ");
  if (!password) return request;
  if (request.os === "windows") {
    if (!request.image) throw invalid("password", "only an image with Cloudbase-Init takes one; an installer asks for its own");
    if (!isSecureContext) throw invalid("password", "open this page by HTTPS to set one");
    return { ...request, password };
  }
  if ([...password].length > MAX_LENGTH) throw invalid("password", `use at most ${MAX_LENGTH} characters`);
  if (!crypto.subtle) throw invalid("password", "open this page by HTTPS to set one");
  if (!(request.image || request.kernel)) throw invalid("password", "only a cloud image takes one; an installer asks for its own");
  const given = request.user_data ?? "#cloud-config\n";
  if (!/^(?:\s*\n|# .*\n|---\s*\n)*#cloud-config\s*\n/i.test(given) || /^(["']?(password|chpasswd)\b|[{[]|\.\.\.)/m.test(given)) {
    throw invalid("password", "it can only be added to a plain #cloud-config without passwords; set it in your user data instead");
  }
  if (/^["']?users\b/m.test(given) && !/\bdefault\b/.test(given)) {
    throw invalid("password", "it is for the image's default user, whom your user data omits; add default to its users");
  }
  const salt = Array.from(crypto.getRandomValues(new Uint8Array(SALT_LENGTH)), (value) => ALPHABET[value % 64]).join("");
  return { ...request, user_data: `${given}password: '${await shaCrypt(password, salt)}'\nchpasswd: {expire: false}\n` };
}
