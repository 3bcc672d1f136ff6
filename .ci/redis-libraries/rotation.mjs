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

async function count(client, key, start, end) {
  let [succeeded, failed, isOver] = [0, 0, false];
  end.then(() => (isOver = true));
  await start;
  for (let left = 20; left > 0 && failed < 1000; left -= Number(isOver)) {
    await client.incr(key).then(() => succeeded++, () => failed++);
  }
  assert.ok(failed <= 1, `${key}: ${failed} commands failed`);
  assert.equal(Number(await client.get(key)), succeeded, key);
  await client.quit();
}

const cases = ["ioredis", "node-redis"].flatMap((library) => ["busy", "idle"].map((use) => ({ library, use })));
const clients = await Promise.all(cases.map(({ library }) => connect(library)));
token = newToken;
clients.filter((client) => client instanceof IoRedis).forEach((client) => (client.options.password = token));
const revoked = promisify(execFile)(program, revoke);
await Promise.all(
  cases.map(({ library, use }, at) => count(clients[at], `${library}-${use}`, use === "idle" && revoked, revoked)),
);
console.log("ok");
