// Revokes the token of open connections whose libraries already have a new one. Each may lose one command.
//
//   node rotation.mjs PORT OLD_TOKEN NEW_TOKEN COMMAND_THAT_REVOKES…
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import IoRedis from "ioredis";
import { createClient } from "redis";

const [port, oldToken, newToken, program, ...revoke] = process.argv.slice(2);
let token = oldToken;
const credentialsProvider = { type: "async-credentials-provider", credentials: async () => ({ password: token }) };

async function connect(library) {
  const client =
    library === "ioredis"
      ? new IoRedis({ port: Number(port), password: token })
      : createClient({ socket: { port: Number(port) }, credentialsProvider });
  client.on("error", () => {});
  if (library !== "ioredis") await client.connect();
  await client.ping();
  return client;
}

async function count(client, key, use, revoked) {
  let [succeeded, failed, isOver] = [0, 0, false];
  revoked.then(() => (isOver = true));
  if (use === "idle") await revoked;
  const caller = async () => {
    for (let left = 20; left > 0 && failed < 1000; left -= Number(isOver)) {
      await client.incr(key).then(() => succeeded++, () => failed++);
      // An application that computes sends further commands before its library has read the last replies.
      if (use === "crowded") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 8);
    }
  };
  await Promise.all(Array.from({ length: use === "crowded" ? 20 : 1 }, caller));
  assert.ok(failed <= 1, `${key}: ${failed} commands failed`);
  assert.equal(Number(await client.get(key)), succeeded, key);
  await client.quit();
}

const cases = ["ioredis", "node-redis"].flatMap((library) => ["busy", "idle"].map((use) => ({ library, use })));
// node-redis would fail all commands that are under way.
cases.push({ library: "ioredis", use: "crowded" });
const clients = await Promise.all(cases.map(({ library }) => connect(library)));
token = newToken;
clients.filter((client) => client instanceof IoRedis).forEach((client) => (client.options.password = token));
const revoked = promisify(execFile)(program, revoke);
await Promise.all(
  cases.map(({ library, use }, at) => count(clients[at], `${library}-${use}`, use, revoked)),
);
console.log("ok");
