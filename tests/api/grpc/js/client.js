// Calls a node with @grpc/grpc-js, and prints what it heard as JSON.
const { readFileSync } = require("node:fs");
const { once } = require("node:events");
const grpc = require("@grpc/grpc-js");
const loader = require("@grpc/proto-loader");

const [proto, address, token, ...files] = process.argv.slice(2);
const [authority, key, certificate] = files.map((file) => readFileSync(file));
const { NovaCron } = grpc.loadPackageDefinition(loader.loadSync(proto, { longs: Number })).novacron.v1;
const connect = (...identity) =>
  new NovaCron(address, grpc.credentials.createSsl(authority, ...identity), { "grpc.enable_http_proxy": 0 });
const outcome = (start) => new Promise((done) => start((error, answer) => done(error ? grpc.status[error.code] : answer)));

async function main() {
  const node = connect();
  const peer = connect(key, certificate);
  const metadata = new grpc.Metadata();
  metadata.set("authorization", `Bearer ${token}`);
  const heard = {
    nobody: await outcome((done) => node.whoami({}, done)),
    certificate: (await outcome((done) => peer.whoami({}, done))).role,
    token: (await outcome((done) => node.whoami({}, metadata, done))).role,
    late: await outcome((done) => node.eventList({ wait: 20 }, metadata, { deadline: Date.now() + 50 }, done)),
  };
  const many = Array.from({ length: 150 }, () => outcome((done) => node.vmRead({ vm: "web" }, metadata, done)));
  heard.names = [...new Set((await Promise.all(many)).map((vm) => vm.name))];

  heard.exported = 0;
  for await (const chunk of node.vmExport({ vm: "web" }, metadata)) heard.exported += chunk.data?.length ?? 0;

  const started = await outcome((done) => {
    const upload = node.imageUpload(metadata, done);
    upload.write({ name: "disk" });
    upload.end({ data: Buffer.alloc(2 ** 20), end: true });
  });
  heard.task = started.task.id;

  const terminal = node.vmConsole(metadata).on("error", () => {});
  terminal.write({ vm: "web" });
  heard.console = (await once(terminal, "data"))[0].data.toString();
  terminal.cancel();

  const broken = node.imageUpload(metadata, () => {});
  broken.write({ name: "half", data: Buffer.alloc(10) });
  await once(broken, "metadata");
  broken.cancel();
  await outcome((done) => node.whoami({}, metadata, done));

  console.log(JSON.stringify(heard));
  node.close();
  peer.close();
}

main();
